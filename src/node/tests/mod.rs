//! The client protocols, from the bytes of a connection to the replies, without a socket.

mod admin;
mod auth;
mod client;
mod expiry;
mod forecast;
mod fuzz;
mod incomplete_requests;
mod rate_limits;
mod split_input;
mod statistics;
mod transcripts;
mod users;
