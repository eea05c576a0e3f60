//! Members route around a gateway or a source that has stopped delivering, but not around a slow one.

use super::*;

/// Loses the frames on `links` in both directions, without ending their connections.
fn silence(net: &mut Net, links: &[(&str, &str)]) {
    for (a, b) in links {
        net.pause_link(a, b);
        net.pause_link(b, a);
    }
}

/// Writes on each of `all`. Returns the milliseconds until `caller` has read from and written to
/// `needed` nodes.
fn time_of_quorum(net: &mut Net, all: &[&str], caller: &str, needed: usize) -> u64 {
    time_of_quorum_with_writers(net, all, &[], caller, needed)
}

/// The same, while the `writers` write every 100 ms.
fn time_of_quorum_with_writers(
    net: &mut Net,
    all: &[&str],
    writers: &[&str],
    caller: &str,
    needed: usize,
) -> u64 {
    all.iter().for_each(|name| count(net, name, 1));
    net.run_millis(1);
    let (read, mut write) = (net[caller].begin_refresh().expect("there is room"), None);
    for millis in 0..60_000 {
        if write.is_none() && net[caller].refreshed_by(read).len() >= needed {
            net[caller].end_refresh(read);
            count(net, caller, 1);
            write = Some(net[caller].begin_confirm(needed).expect("there is room"));
        }
        if let Some(write) = write.filter(|it| net[caller].confirmed_by(*it).len() >= needed) {
            net[caller].end_confirm(write);
            return millis;
        }
        if millis % 100 == 99 {
            writers.iter().for_each(|name| count(net, name, 1));
        }
        net.run_millis(1);
    }
    panic!("{caller} has no quorum");
}

#[test]
fn events_arrive_when_only_the_gateway_is_partitioned() {
    let mut net = two_regions();
    let (_, gateway) = gateways(&mut net)[0];
    let far = ALL.iter().filter(|other| region(other) != region(gateway));
    far.clone().for_each(|other| net.disconnect(gateway, other));
    let writer = far.clone().next().unwrap();
    insert(&mut net, writer, "key", "x");
    net.run_millis(60_000);
    net.assert_equal();
}

#[test]
fn a_quorum_for_the_events_of_others_soon_asks_another_region_again() {
    for is_broken in [false, true] {
        let mut net = in_regions(
            &ALL,
            Timing {
                exchange: Duration::from_secs(8),
                ..Timing::default()
            },
        );
        let (source, gateway) = gateways(&mut net)[0];
        let is_neighbour = |it: &&str| *it != source && region(it) == region(source);
        let caller = ALL.into_iter().find(is_neighbour).unwrap();
        net.pause_link(source, gateway);
        count(&mut net, source, 1);
        net.run_millis(2);
        let confirm = net[caller]
            .begin_confirm_seen(Consistency::Majority { plus: 0, least: 0 })
            .unwrap();
        net.run_millis(if is_broken { 500 } else { 5 });
        if !is_broken {
            net.release(source, gateway);
        }
        net.run_millis(100);
        assert!(net[caller].confirmed_by(confirm).len() >= 4, "{is_broken}");
    }
}

#[test]
fn a_short_outage_of_all_links_between_regions_changes_no_gateway() {
    let mut net = two_regions();
    let before = gateways(&mut net);
    let (source, gateway) = before[0];
    let (near, far): (Vec<_>, Vec<_>) = ALL.iter().partition(|it| region(it) == region(gateway));
    // The requests for a confirmation outrun the push.
    net.pause_link(source, gateway);
    insert(&mut net, source, "key", "x");
    net[source].begin_confirm(ALL.len()).unwrap();
    net.run_millis(5);
    let links = pairs(&near, &far);
    silence(&mut net, &links);
    net.run_millis(3_000);
    // The gateway's links return last.
    let (late, early): (Vec<_>, Vec<_>) = links.iter().partition(|(a, _)| *a == gateway);
    for links in [early, late] {
        for (a, b) in links {
            net.release(a, b);
            net.release(b, a);
        }
        net.run_millis(100);
    }
    net.assert_equal();
    assert_eq!(gateways(&mut net), before);
}

#[test]
fn an_event_that_is_lost_with_its_writer_delays_no_quorum() {
    for writer in ["x", "y", "z"] {
        let mut net = two_regions();
        let alive = Vec::from_iter(ALL.into_iter().filter(|it| *it != writer));
        let (near, far) = alive.split_at(3);
        silence(&mut net, &pairs(&[writer], far));
        count(&mut net, writer, 1);
        net[writer].begin_confirm(ALL.len()).unwrap();
        net.run_millis(5);
        silence(&mut net, &pairs(&[writer], near));
        net.run_millis(2_000);
        let times = [(); 8].map(|()| time_of_quorum(&mut net, &alive, "a", 5));
        assert!(times.iter().sum::<u64>() <= 1_000, "{writer}: {times:?}");
    }
}

#[test]
fn probes_for_a_lost_event_end() {
    let mut net = two_regions();
    let (near, far) = (&ALL[..3], ["y", "z"]);
    cut(&mut net, &pairs(&["x"], &far));
    let gateway = near
        .iter()
        .find(|it| net[**it].regions(net.now)[0].source.is_some());
    net.disconnect("x", gateway.unwrap());
    count(&mut net, "x", 1);
    net["x"].begin_confirm(ALL.len()).unwrap();
    net.run_millis(5);
    cut(&mut net, &pairs(&["x"], near));
    net.run_millis(120_000);
    let since = net.sent.len();
    net.run_millis(10_000);
    let frames = pairs(near, &far).into_iter();
    let frames = frames.flat_map(|(from, to)| net.frames(since, from, to));
    let digests = frames.filter(|it| craft::kind(it) == craft::DIGEST).count();
    assert!(digests < 20, "{digests}");
}

mod slow {
    use super::*;

    /// A source that is cut off from a neighbour still pushes its own events, and looks healthy.
    #[test]
    fn steady_writes_do_not_hide_a_broken_link_inside_a_region() {
        let (all, timing) = (["a", "c", "g", "i", "x"], Timing::default());
        for (caller, neighbour) in [("a", "c"), ("c", "a"), ("g", "i"), ("i", "g")] {
            let mut net = in_regions(&all, timing);
            silence(&mut net, &[(caller, neighbour)]);
            let times =
                [(); 8].map(|()| time_of_quorum_with_writers(&mut net, &all, &all, caller, 3));
            let limit = 4 * timing.hold.as_millis() as u64;
            assert!(times.iter().all(|it| *it <= limit), "{caller}: {times:?}");
        }
    }

    #[test]
    fn quorums_soon_route_around_any_broken_links_between_regions() {
        let layouts: [(&[&str], usize); 2] = [(&ALL, 4), (&["a", "c", "g", "i", "x"], 3)];
        for (all, needed) in layouts {
            let timing = Timing::default();
            for (caller, victim) in pairs(all, all).into_iter().filter(|(a, b)| a != b) {
                let mut far = all.to_vec();
                far.retain(|it| region(it) != region(victim) && *it != caller);
                let cuts = far.chunks(1).chain([&far[..]]);
                // After a rest, a gateway no longer waits for its source's next push, but fetches.
                let variants = |it| [(it, false, 0), (it, true, 0), (it, false, 300)];
                for (cut_off, has_timed_out, rest) in cuts.flat_map(variants) {
                    let (mut net, links) = (in_regions(all, timing), pairs(&[victim], cut_off));
                    match has_timed_out {
                        true => cut(&mut net, &links),
                        false => silence(&mut net, &links),
                    }
                    let times = [(); 12].map(|()| {
                        net.run_millis(rest);
                        time_of_quorum(&mut net, all, caller, needed)
                    });
                    let hold = timing.hold.as_millis() as u64;
                    // Two regions without any link exchange their events through the third, on request.
                    let members = |of| all.iter().filter(move |it| region(it) == region(of));
                    let is_bridged = members(victim).count() == 1
                        && (cut_off.iter()).any(|it| members(it).all(|it| cut_off.contains(it)));
                    let is_prompt = match is_bridged {
                        true => times.iter().all(|it| *it <= 3 * hold),
                        false => {
                            times.iter().sum::<u64>() <= 4 * hold
                                && times[8..].iter().sum::<u64>() < 20
                        }
                    };
                    assert!(is_prompt, "{caller}, {links:?}, {has_timed_out}: {times:?}");
                }
            }
        }
    }

    /// Checks that only the region's gateway fetches a backlog that arrives slowly from another region.
    /// The other nodes must not consider the events overdue, or they would fetch them too.
    #[test]
    fn only_the_gateway_fetches_a_slow_backlog() {
        let mut net = two_regions();
        let (_, gateway) = gateways(&mut net)[0];
        let (near, far) = match region(gateway) {
            "east" => ALL.split_at(3),
            _ => (&ALL[3..], &ALL[..3]),
        };
        let between = pairs(near, far);
        cut(&mut net, &between);
        for number in 0..300 {
            insert(&mut net, far[0], "key", &format!("{number:010000}"));
        }
        net.run_millis(10_000);
        let since = net.sent.len();
        heal(&mut net, &between);
        far.iter().for_each(|far| net.pause_link(far, gateway));
        for _ in 0..60 {
            net.run_millis(2_000);
            for far in far {
                while let Some(frame) = net.poll(far, gateway) {
                    net.deliver(far, gateway, &frame);
                    // A standing shares its packet with the frame that it precedes.
                    if craft::kind(&frame) != craft::STANDING {
                        break;
                    }
                }
            }
        }
        far.iter().for_each(|far| net.release(far, gateway));
        net.run_millis(30_000);
        net.assert_equal();
        for near in near.iter().filter(|near| **near != gateway) {
            let bytes = far
                .iter()
                .map(|far| craft::data_bytes(&net.frames(since, far, near)));
            assert_eq!(bytes.sum::<usize>(), 0, "{near} fetches it too");
        }
    }

    /// The gateway reconnects last, and then takes long to fetch the backlog.
    #[test]
    fn a_backlog_crosses_once_while_quorum_reads_wait_for_it() {
        let mut net = two_regions();
        let (source, gateway) = gateways(&mut net)[0];
        let (near, far): (Vec<_>, Vec<_>) =
            ALL.iter().partition(|it| region(it) == region(gateway));
        let between = pairs(&near, &far);
        cut(&mut net, &between);
        for number in 0..300 {
            insert(&mut net, source, "key", &format!("{number:010000}"));
        }
        net.run_millis(10_000);
        let since = net.sent.len();
        let (late, early): (Vec<_>, Vec<_>) = between.iter().partition(|(a, _)| *a == gateway);
        heal(&mut net, &early);
        let others = || near.iter().filter(|it| **it != gateway);
        let reads = Vec::from_iter(others().map(|it| (*it, net[*it].begin_refresh().unwrap())));
        net.run_millis(3_000);
        heal(&mut net, &late);
        far.iter().for_each(|far| net.pause_link(far, gateway));
        for _ in 0..400 {
            net.run_millis(500);
            for far in &far {
                if let Some(frame) = net.poll(far, gateway) {
                    net.deliver(far, gateway, &frame);
                }
            }
        }
        for (name, read) in reads {
            assert_eq!(net[name].refreshed_by(read).len(), ALL.len());
            let bytes = far
                .iter()
                .map(|far| craft::data_bytes(&net.frames(since, far, name)));
            assert_eq!(bytes.sum::<usize>(), 0, "{name} fetches it too");
        }
    }

    #[test]
    fn one_member_substitutes_for_a_partitioned_gateway() {
        let all = ["a", "b", "c", "d", "e", "f", "x", "y", "z"];
        let mut net = in_regions(&all, Timing::default());
        // Writes `element` on node `x`, and returns the nodes of the other region (`a` to `f`) that
        // received it directly from `x`'s region.
        let crossing = |net: &mut Net, element: &str| {
            let since = net.sent.len();
            insert(net, "x", "key", &element.repeat(1_000));
            net.run_millis(5);
            net.assert_equal();
            let pairs = pairs(&all[6..], &all[..6]).into_iter();
            let got = pairs.filter(|(x, a)| craft::data_bytes(&net.frames(since, x, a)) > 200);
            got.map(|(_, a)| a).collect::<Vec<_>>()
        };
        let gateway = crossing(&mut net, "1");
        assert_eq!(gateway.len(), 1);
        let links = pairs(&gateway, &all[6..]);
        cut(&mut net, &links);
        for number in 0..90 {
            insert(&mut net, "x", "key", &number.to_string());
            net.run_millis(1_000);
        }
        let others = crossing(&mut net, "2");
        assert!(others.len() == 1 && others != gateway, "{others:?}");
        heal(&mut net, &links);
        for number in 0..60 {
            insert(&mut net, "x", "key", &number.to_string());
            net.run_millis(1_000);
        }
        assert_eq!(crossing(&mut net, "3"), gateway);
    }
}
