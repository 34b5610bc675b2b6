//! The client protocols, from the bytes of a connection to the replies, without a socket.

mod admin;
mod auth;
mod client;
mod clock;
mod fuzz;
mod rates;
mod splits;
mod statistics;
mod transcripts;
mod unfinished;
mod users;
