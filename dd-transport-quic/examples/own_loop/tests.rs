//! Checks the features that depend on the driver.

use dd_gossip::UpdateError;
use dd_testkit::{Hub, HubFaults};
use dd_transport_quic::PacketLink;

use super::*;

fn all_count(key: &'static str, expected: i128) -> impl Fn(&[Node]) -> bool {
    move |nodes| nodes.iter().all(|node| count(node, key) == Some(expected))
}

/// Returns true if `key` still takes memory on `node`, whether or not it has expired.
fn stores(node: &Node, key: &str) -> bool {
    node.replica.view::<PnCounter>(key.as_bytes()).value() != 0
}

async fn start_ready(directory: &Path) -> Result<Vec<Node>> {
    let mut nodes = start_all(directory)?;
    run_until(&mut nodes, |it| it.iter().all(|node| node.replica.votes())).await?;
    Ok(nodes)
}

#[test]
fn example_runs() -> Result<()> {
    main()
}

#[tokio::test]
async fn an_expired_key_is_hidden_at_once_and_deleted_everywhere() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut nodes = start_ready(directory.path()).await?;
    nodes[0].update::<PnCounter>("offer", |offer| offer.add(1))?;
    run_until(&mut nodes, all_count("offer", 1)).await?;
    let (now, deadline) = (nodes[0].now(), Some(wall() + 50));
    assert!(
        nodes[0]
            .replica
            .expire_at(now, wall(), b"offer", deadline)?
    );
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(count(&nodes[0], "offer") == Some(0) && stores(&nodes[0], "offer"));
    run_until(&mut nodes, |it| {
        !it.iter().any(|node| stores(node, "offer"))
    })
    .await
}

#[tokio::test]
async fn an_expired_key_is_only_reused_after_a_majority_has_answered() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut nodes = start_ready(directory.path()).await?;
    let call = |node: &mut Node| node.update::<PnCounter>("calls", |calls| calls.add(1));
    call(&mut nodes[0])?;
    let (now, wall) = (nodes[0].now(), wall());
    let deadline = Some(wall + 1500);
    nodes[0].replica.expire_at(now, wall, b"calls", deadline)?;
    // No node runs meanwhile, so the first can't know whether another has extended the key.
    tokio::time::sleep(Duration::from_millis(1600)).await;
    let refusal = call(&mut nodes[0]).err().ok_or("the key was reused")?;
    assert_eq!(
        refusal.downcast_ref(),
        Some(&UpdateError::ExpiryUnconfirmed)
    );

    run_until(&mut nodes, |nodes| nodes[0].replica.horizon().is_some()).await?;
    call(&mut nodes[0])?;
    run_until(&mut nodes, all_count("calls", 1)).await
}

#[tokio::test]
async fn the_owned_keys_of_a_crashed_node_are_deleted() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut nodes = start_ready(directory.path()).await?;
    for (node, name) in nodes.iter_mut().zip(NAMES) {
        node.replica.own(node.now(), b"online/")?;
        node.update::<PnCounter>(&format!("online/{name}/users"), |users| users.add(1))?;
    }
    run_until(&mut nodes, all_count("online/c/users", 1)).await?;
    nodes.pop();
    run_until(&mut nodes, all_count("online/c/users", 0)).await?;
    assert!(all_count("online/b/users", 1)(&nodes));
    Ok(())
}

#[tokio::test]
async fn an_early_majority_write_waits_for_a_real_majority() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut nodes = start_all(directory.path())?;
    let visit = |node: &mut Node| node.update::<PnCounter>("visits", |visits| visits.add(1));
    assert!(visit(&mut nodes[0]).is_err(), "it is no member yet");
    let alone = timeout(Duration::from_millis(200), confirm(&mut nodes[..1])).await;
    assert!(
        alone.is_err(),
        "a node that knows no members confirmed alone"
    );
    catch_up(&mut nodes).await?;
    visit(&mut nodes[0])?;
    confirm(&mut nodes).await?;
    assert!(
        nodes[1..]
            .iter()
            .any(|node| count(node, "visits") == Some(1))
    );
    nodes.rotate_left(2);
    refresh(&mut nodes).await?;
    assert_eq!(count(&nodes[0], "visits"), Some(1));
    Ok(())
}

#[tokio::test]
async fn all_nodes_restart_from_their_disks_after_a_crash() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for round in 0..3 {
        let mut nodes = start_all(directory.path())?;
        let on_disk = |node: &Node| node.replica.view::<PnCounter>(b"starts").value();
        assert!(nodes.iter().all(|node| on_disk(node) == round));
        catch_up(&mut nodes).await?;
        nodes[0].update::<PnCounter>("starts", |starts| starts.add(1))?;
        confirm(&mut nodes).await?;
        refresh(&mut nodes).await?;
        run_until(&mut nodes, all_count("starts", round + 1)).await?;
        let is_saved = |node: &Node| node.replica.events_not_on_disk() == Some(0);
        run_until(&mut nodes, |nodes| nodes.iter().all(is_saved)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_restarted_node_knows_its_members_before_it_meets_them() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for node in start_ready(directory.path()).await? {
        node.stop().await?;
    }
    let nodes = start_all(directory.path())?;
    assert!(nodes.iter().all(|node| node.replica.nodes() == 3));
    Ok(())
}

/// Starts the node `name` on a link, where its name is its address.
fn start_on(hub: &Hub, name: &str, seeds: &[&str], directory: &Path) -> Result<Node> {
    let (link, outgoing, incoming) = PacketLink::new(name);
    hub.attach(name, outgoing, incoming);
    let mut config = QuicConfig::new("127.0.0.1:0".parse()?);
    config.link = Some(link);
    let identity = Identity::dev(&"shop".parse()?, &name.parse()?, "a secret")?;
    let transport = QuicTransport::bind(identity.allow_dev_beyond_loopback(), config)?;
    let seeds = Vec::from_iter(seeds.iter().map(ToString::to_string));
    let directory = directory.join(name);
    Node::start(transport, name.to_owned(), &seeds, NAMES.len(), &directory)
}

async fn start_all_on(hub: &Hub, directory: &Path) -> Result<Vec<Node>> {
    let nodes = NAMES.map(|name| start_on(hub, name, &NAMES, directory));
    let mut nodes = nodes.into_iter().collect::<Result<Vec<_>>>()?;
    catch_up(&mut nodes).await?;
    Ok(nodes)
}

#[tokio::test(start_paused = true)]
async fn a_new_node_on_a_link_finds_all_others_through_one_seed() -> Result<()> {
    let (directory, hub) = (tempfile::tempdir()?, Hub::new(HubFaults::default()));
    let mut nodes = start_all_on(&hub, directory.path()).await?;
    nodes.push(start_on(&hub, "d", &["a"], directory.path())?);
    let is_meshed = |node: &Node| node.replica.connected_members() == 3 && node.replica.votes();
    run_until(&mut nodes, |nodes| nodes.iter().all(is_meshed)).await
}

#[tokio::test(start_paused = true)]
async fn a_node_that_crashed_while_loading_does_not_serve_its_part_of_the_data() -> Result<()> {
    let (directory, hub) = (tempfile::tempdir()?, Hub::new(HubFaults::default()));
    let mut nodes = start_all_on(&hub, directory.path()).await?;
    // Long keys make the load slow.
    let names = Vec::from_iter((0..400).map(|key| format!("{key:x<999}")));
    for name in &names {
        nodes[0].update::<PnCounter>(name, |it| it.add(1))?;
    }
    let keys = |node: &Node| names.iter().filter(|name| stores(node, name)).count();
    run_until(&mut nodes, |it| it.iter().all(|node| keys(node) == 400)).await?;
    hub.set_faults(HubFaults {
        bytes_per_sec: Some(20_000),
        ..HubFaults::default()
    });
    nodes.push(start_on(&hub, "d", &NAMES, directory.path())?);
    run_until(&mut nodes, |nodes| keys(&nodes[3]) >= 200).await?;

    hub.set_cut_off("d", true);
    nodes.pop();
    let mut alone = [start_on(&hub, "d", &NAMES, directory.path())?];
    assert!((1..400).contains(&keys(&alone[0])));
    assert!(catch_up(&mut alone).await.is_err());
    assert_eq!(count(&alone[0], &names[0]), None);
    Ok(())
}
