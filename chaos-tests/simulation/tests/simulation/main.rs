//! Random `seeds`, and scripted scenarios by topic.

mod drains;
mod handover;
mod impairments;
mod jobs;
mod leaders;
mod permissions;
mod rates;
mod scaling;
mod seeds;
mod slots;
mod slowness;
mod votes;
