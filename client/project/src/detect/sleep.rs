//! Decides whether a new project's instances sleep, and after how long.

use super::settings::{Detected, Server};
use super::tree::{Tree, matches};
use super::{node, python};

/// Libraries that run jobs or keep a connection alive in the server's process. To a node, that looks like idleness.
const LIBRARIES: &str = "@dbos-inc/dbos-sdk @nestjs/schedule agenda aio-pika aiocron aiogram aiokafka amqplib apscheduler bree bull bullmq \
    confluent-kafka cron croner dbos discord.js discord.py django-apscheduler fastapi-utils flask-apscheduler flask-executor \
    flask-mqtt kafka-python kafkajs mqtt nats nats-py node-cron node-schedule node-telegram-bot-api paho-mqtt pg-boss pika \
    python-telegram-bot rocketry schedule telegraf toad-scheduler";
const IN_PYTHON: &str = r"\b(Thread|Timer|create_task|ensure_future|start_background_task|add_task|call_later)\(|\((threading\.)?Thread\):";
/// A node cannot see a timer, so short ones get the time to fire.
const AFTER: &str = "30s";

pub(super) const UNKNOWN: &str = "Muster does not know what this server does between requests";

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let (after, when) = match found.server {
        Server::Worker => return,
        Server::Unknown => return found.notes.push(stays_off(UNKNOWN)),
        Server::Files | Server::PerRequest => ("adaptive", "a few seconds"),
        Server::Known => match background_work(tree, &found.line) {
            Some(cause) => return found.notes.push(stays_off(&format!("{cause} may work between requests"))),
            None => (AFTER, AFTER),
        },
    };
    found.set("scaling.sleep_after_ms", after);
    found.set("scaling.keep_alive_ms", "adaptive");
    found.notes.push(format!(
        "sleep is on: an instance that is idle for {when} is frozen until its next request; remove `scaling.sleep_after_ms` to \
         turn that off"
    ));
}

pub(super) fn stays_off(because: &str) -> String {
    format!("sleep is off, because {because}; idle instances still stop, unless `scaling.min = 1` keeps one")
}

/// The library or file that starts such work.
pub(super) fn background_work<'t>(tree: &'t Tree, line: &str) -> Option<&'t str> {
    let in_node =
        || node::server_sources(tree).into_iter().find(|path| tree.text(path).contains("setInterval("));
    tree.needs(LIBRARIES)
        .or_else(|| matches("[^&>]&[^&>]", line).then_some("a second process"))
        .or_else(|| tree.find(python::SOURCES, IN_PYTHON))
        .or_else(in_node)
}
