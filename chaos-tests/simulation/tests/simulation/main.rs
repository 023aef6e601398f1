//! Random `seeds`, and scripted scenarios by topic.

mod drains;
mod jobs;
mod permissions;
mod rates;
mod scaling;
mod seeds;
mod slots;
mod slowness;
