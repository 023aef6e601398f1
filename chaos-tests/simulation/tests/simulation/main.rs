//! Random `seeds`, and scripted scenarios by topic.

mod balance;
mod cpu;
mod drains;
mod engines;
mod fairness;
mod handover;
mod healthy;
mod impairments;
mod jobs;
mod launches;
mod leaders;
mod maintenance;
mod overload;
mod permissions;
mod rates;
mod returns;
mod reverts;
mod scaling;
mod seeds;
mod sickness;
mod slots;
mod slowness;
mod spreading;
mod stalls;
mod starts;
mod votes;
