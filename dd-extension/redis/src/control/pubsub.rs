//! Pub/sub commands. Published messages reach subscribers on all nodes.

use std::collections::BTreeSet;

use crate::command::{Done, Next};
use crate::keyspace::Writer;
use crate::protocol::arguments::Arguments;
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::glob;
use crate::protocol::reply::Reply;
use crate::pubsub::channels::{By, MAX_SUBSCRIPTIONS, Subscriber, in_shard, own_name};
use crate::pubsub::subscriber_counts;
use crate::relay;
use crate::state::session::Session;
use crate::state::shared::Shared;

type Answered = Result<Next, ErrorReply>;

fn send(
    shared: &Shared,
    w: &mut Writer<'_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
    by: By,
) -> Done {
    let channel = own_name(by, args[0]);
    let node = shared.store.node().as_str();
    let number = shared.next_message(w.wall);
    relay::publish(w, (node, number), &channel, args[1]);
    let here = shared.channels.count_listeners(&channel);
    reply.count(here + subscriber_counts::elsewhere(w.read(), node, &channel));
    w.effects
        .messages
        .push((channel.to_vec(), args[1].to_vec()));
    Ok(())
}

pub(crate) fn publish(
    shared: &Shared,
    w: &mut Writer<'_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> Done {
    send(shared, w, args, reply, By::Channel)
}

pub(crate) fn spublish(
    shared: &Shared,
    w: &mut Writer<'_, '_>,
    args: Arguments<'_>,
    reply: &mut Reply,
) -> Done {
    send(shared, w, args, reply, By::Shard)
}

fn add(s: &mut Session, args: Arguments<'_>, reply: &mut Reply, by: By, word: &str) -> Answered {
    let channels = &s.shared.channels;
    let subscriber = s
        .subscriber
        .get_or_insert_with(|| Subscriber::new(channels));
    for name in args {
        if !subscriber.subscribe(by, name) {
            let text = format!("ERR a client has at most {MAX_SUBSCRIPTIONS} subscriptions");
            return Err(ErrorReply::new(text));
        }
        reply.push(3);
        reply.text(word);
        reply.bytes_of(name);
        reply.count(subscriber.told_count(by));
    }
    s.shared.listen();
    Ok(Next::GoOn)
}

fn remove(s: &mut Session, args: Arguments<'_>, reply: &mut Reply, by: By, word: &str) -> Answered {
    let mut subscriber = s.subscriber.take();
    let own = subscriber
        .as_mut()
        .map(|own| own.names(by))
        .unwrap_or_default();
    let own: Vec<&[u8]> = own.iter().map(AsRef::as_ref).collect();
    let names = if args.is_empty() { &own[..] } else { args };
    for name in names {
        if let Some(subscriber) = &mut subscriber {
            subscriber.unsubscribe(by, name);
        }
        reply.push(3);
        reply.text(word);
        reply.bytes_of(name);
        let left = subscriber.as_ref();
        reply.count(left.map_or(0, |own| own.told_count(by)));
    }
    if names.is_empty() {
        reply.push(3);
        reply.text(word);
        reply.nothing();
        let left = subscriber.as_ref();
        reply.count(left.map_or(0, |own| own.told_count(by)));
    }
    s.subscriber = subscriber.filter(|subscriber| subscriber.count() > 0);
    Ok(Next::GoOn)
}

variants! {
    &mut Session => Answered;
    subscribe = add(By::Channel, "subscribe");
    psubscribe = add(By::Pattern, "psubscribe");
    unsubscribe = remove(By::Channel, "unsubscribe");
    punsubscribe = remove(By::Pattern, "punsubscribe");
    ssubscribe = add(By::Shard, "ssubscribe");
    sunsubscribe = remove(By::Shard, "sunsubscribe");
}

/// Lists the channels of kind `by` that have subscribers on any node.
fn list(s: &mut Session, args: Arguments<'_>, reply: &mut Reply, by: By) -> Answered {
    if args.len() > 1 {
        return Err(ErrorReply::SYNTAX);
    }
    let here = s.shared.channels.channels().into_iter();
    let mut channels: BTreeSet<Vec<u8>> = here.map(|(name, _)| name.to_vec()).collect();
    let view = s.shared.view();
    channels.extend(subscriber_counts::names_elsewhere(
        s.reader(&view),
        s.shared.store.node().as_str(),
        By::Channel,
    ));
    let channels = channels.iter().filter_map(|name| match by {
        By::Shard => in_shard(name),
        _ => Some(&name[..]).filter(|name| in_shard(name).is_none()),
    });
    let fits = |name: &&[u8]| args.iter().all(|pattern| glob::matches(pattern, name));
    let fitting: Vec<&[u8]> = channels.filter(fits).collect();
    reply.list(fitting.len());
    fitting.iter().for_each(|name| reply.bytes_of(name));
    Ok(Next::GoOn)
}

/// Replies with the cluster-wide subscriber count of each channel, excluding pattern subscriptions.
fn count(s: &mut Session, args: Arguments<'_>, reply: &mut Reply, by: By) -> Answered {
    let view = s.shared.view();
    let here = s.shared.channels.channels();
    reply.list(args.len() * 2);
    for name in args {
        let own = own_name(by, name);
        let channel = here.iter().find(|(channel, _)| *channel == own);
        let here = channel.map_or(0, |(_, listeners)| *listeners);
        reply.bytes_of(name);
        reply.count(
            here + subscriber_counts::named_elsewhere(
                s.reader(&view),
                s.shared.store.node().as_str(),
                &own,
            ),
        );
    }
    Ok(Next::GoOn)
}

variants! {
    &mut Session => Answered;
    channels = list(By::Channel);
    shardchannels = list(By::Shard);
    numsub = count(By::Channel);
    shardnumsub = count(By::Shard);
}

pub(crate) fn numpat(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    let here = s.shared.channels.patterns().into_iter();
    let mut patterns: BTreeSet<Vec<u8>> = here.map(|pattern| pattern.to_vec()).collect();
    let view = s.shared.view();
    patterns.extend(subscriber_counts::names_elsewhere(
        s.reader(&view),
        s.shared.store.node().as_str(),
        By::Pattern,
    ));
    reply.count(patterns.len());
    Ok(Next::GoOn)
}
