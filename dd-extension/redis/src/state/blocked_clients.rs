//! Serves clients that are blocked in `BLPOP`, `XREAD` and similar commands when new elements
//! arrive.

use std::sync::Arc;

use crdt_core::Seqs;

use crate::commands::pops::{AT_ONCE, Request, Source, Take};
use crate::commands::reading::Reading;
use crate::keyspace::cursors::Cursors;
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::state::session::Session;
use crate::state::shared::Shared;
use crate::state::wait_queue::{Client, QueuePlace};

impl Shared {
    /// Serves the clients blocked on keys that a command has just added elements to. This takes the
    /// replica lock, so the caller must hold a write permit.
    pub(crate) fn serve_waiting(&self) {
        if self.waiting.len() > 0 {
            self.check_stall();
        }
        let take = |client: &Client, name: &[u8]| self.take_for(client, name);
        self.waiting.serve_filled(take);
    }

    /// Serves blocked clients whenever the store reports changes, and watches for outages and gaps.
    /// Runs until the store is stopped.
    pub(crate) async fn serve_changed(self: Arc<Self>) {
        tokio::select! {
            biased;
            never = self.watch_for_outages() => match never {},
            never = self.stalled.watch(&self.store) => match never {},
            () = self.serve_until_stopped() => {}
        }
    }

    async fn serve_until_stopped(&self) {
        let store = self.store.by_bytes();
        let serve = || async {
            let _permit = store.write_permit().await;
            self.check_stall();
            self.waiting
                .serve(|client, name| self.take_for(client, name));
        };
        tokio::select! {
            biased;
            () = async {
                while self.waiting.changed().await {
                    serve().await;
                }
            } => {}
            () = async {
                loop {
                    self.waiting.retry_due().await;
                    serve().await;
                }
            } => {}
        }
        self.waiting.end();
    }

    /// Tries to complete the blocked request of `client` from the key `name`. Returns `None` if the
    /// client has to keep waiting.
    fn take_for(&self, client: &Client, name: &[u8]) -> Option<Reply> {
        let request = &client.request;
        let mut reply = Reply::new(client.protocol);
        if request.source() == Source::Stream {
            // A gap can close without any change to the stream's key.
            let view = self.view();
            if view
                .context()
                .iter()
                .any(|(_, seen)| seen.prefix() < Seqs::max(seen))
            {
                self.waiting.retry_later(name);
            }
        }
        // Blocking commands never scan, so any client's cursors will do.
        let cursors = self.scans.of_client(0);
        let taken = match &request.taking {
            Take::Entries(reading) => self.read_on(&cursors, reading, &request.names, &mut reply),
            taking => self.write(&cursors, request.is_seen_together(), |w| {
                let is_there = taking.finds(w.read(), name) == Ok(true);
                Ok(is_there && taking.run(w, name, &mut reply)?)
            }),
        };
        match taken {
            Ok(true) => Some(reply),
            Ok(false) => None,
            // Keep waiting: the value of the wrong type may still be replaced by a stream.
            Err(error) if error == ErrorReply::WRONG_TYPE && request.source() == Source::Stream => {
                None
            }
            Err(error) => {
                reply.clear();
                reply.error(&error);
                Some(reply)
            }
        }
    }

    /// Runs `request` without blocking. Returns false, leaving `reply` untouched, if nothing is
    /// available.
    fn take(
        &self,
        cursors: &Cursors,
        request: &Request,
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        match &request.taking {
            Take::Entries(reading) => self.read_on(cursors, reading, &request.names, reply),
            _ => self.write(cursors, request.is_seen_together(), |w| {
                request.take(w, reply)
            }),
        }
    }

    /// Reads new stream entries. Without a consumer group there is no progress to store, so this
    /// also works on a read replica.
    fn read_on(
        &self,
        cursors: &Cursors,
        reading: &Reading,
        names: &[Vec<u8>],
        reply: &mut Reply,
    ) -> Result<bool, ErrorReply> {
        if reading.only_reads() {
            reading.read(self.reader(&self.view(), cursors), names, reply)
        } else {
            self.write(cursors, false, |w| reading.take(w, names, reply))
        }
    }
}

impl Session {
    /// Completes `request` immediately if elements are available and no other client is waiting for
    /// them. Otherwise, a blocking request is queued and its place in the queue is returned.
    pub(crate) fn take_or_wait(
        &self,
        mut request: Request,
        reply: &mut Reply,
    ) -> Result<Option<QueuePlace>, ErrorReply> {
        let shared = &self.shared;
        if let Take::Entries(reading) = &mut request.taking {
            reading.begin(
                self.reader(&shared.view()),
                &request.names,
                &self.places,
                &shared.recent_positions,
            )?;
        }
        let take_now =
            |request: &Request, reply: &mut Reply| shared.take(&self.cursors, request, reply);
        if request.within == AT_ONCE {
            if !take_now(&request, reply)? {
                request.show_nothing(reply);
            }
            return Ok(None);
        }
        let take = |client: &Client, name: &[u8]| shared.take_for(client, name);
        let waiting = &shared.waiting;
        waiting.begin(self.client.id, request, reply, take_now, take)
    }
}
