//! Raft as this project configures it, without routers and operators: real Raft, real TCP, real files. It covers what
//! openraft leaves to its user and what it does silently.

mod founding;
mod identity;
mod leadership;
mod membership;
