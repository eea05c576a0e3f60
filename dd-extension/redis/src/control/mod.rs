//! Handlers for the commands that operate on the connection or the server.

pub(crate) mod about;
pub(crate) mod acl;
pub(crate) mod admin;
pub(crate) mod clients;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod functions;
pub(crate) mod info;
pub(crate) mod messages;
pub(crate) mod scripts;
pub(crate) mod throttle;
