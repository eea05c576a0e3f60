//! The control socket: a Unix socket for admin commands, accessible only to the node's user and
//! root. The node runs the [`server`], and each admin subcommand is a [`client`].

mod answer;
pub(crate) mod backup;
pub(crate) mod client;
pub(crate) mod databases;
pub(crate) mod export;
pub(crate) mod protocol;
pub(crate) mod replies;
mod restore;
pub(crate) mod server;
mod socket_path;
pub(crate) mod status;
pub(crate) mod upload;
pub(crate) mod who;
