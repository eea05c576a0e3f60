//! Handlers for the commands that operate on the connection or the server.

pub(crate) mod acl;
pub(crate) mod admin;
pub(crate) mod clients;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod functions;
pub(crate) mod info;
pub(crate) mod introspection;
pub(crate) mod pubsub;
pub(crate) mod scripts;
pub(crate) mod throttle;
pub(crate) mod tracking;
pub(crate) mod wait_aof;
