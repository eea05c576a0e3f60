//! Checks what the README and the manual say about the behaviour of each library.
#![cfg(feature = "peers")]

mod nested_values;
mod old_data;
