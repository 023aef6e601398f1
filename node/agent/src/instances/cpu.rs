//! Measures the CPU utilization of instances that have requests. The rule is in `muster_core::load::cpu`.
//!
//! Each reading is a task of its own, and a later report carries its result. So no report waits for an engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use muster_core::ids::InstanceId;
use muster_core::load::cpu::{CpuMeter, CpuUse, Reading};
use muster_core::observation::InstanceLoad;
use muster_core::units::Millis;
use muster_engine::CpuSource;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::actions::engine;
use super::context::Context;
use super::millis_since;

/// With every second report. That covers several of the 100 ms periods in which the kernel enforces a limit.
const READ_AFTER: Millis = Millis(450);
/// An instance without a request in flight is read only if its slots were occupied this long since the last time.
const BUSY_MIN_MS: u64 = 100;

pub(super) struct CpuSampler {
    origin: Instant,
    instances: BTreeMap<InstanceId, Sampled>,
}

#[derive(Default)]
struct Sampled {
    meter: CpuMeter,
    latest: CpuUse,
    source: CpuSource,
    /// It has the source meanwhile.
    task: Option<AbortOnDropHandle<(CpuSource, Option<Reading>)>>,
    cpu_millis: u64,
    busy_ms: u64,
    due_at: Millis,
}

impl CpuSampler {
    pub(super) fn new() -> Self {
        CpuSampler { origin: Instant::now(), instances: BTreeMap::new() }
    }

    /// Sets the latest results, and starts the readings that are due.
    pub(super) fn fill(&mut self, context: &Context, loads: &mut [InstanceLoad]) {
        let now = millis_since(self.origin);
        let mut known = std::mem::take(&mut self.instances);
        for load in loads {
            let mut sampled = known.remove(&load.instance).unwrap_or_default();
            sampled.take_result();
            if now >= sampled.due_at {
                let busy_ms = load.busy_ms.saturating_sub(sampled.busy_ms);
                sampled.busy_ms = load.busy_ms;
                sampled.due_at = now + READ_AFTER;
                if load.in_flight == 0 && busy_ms < BUSY_MIN_MS {
                    sampled.record(None);
                } else if sampled.task.is_none() {
                    sampled.start_reading(context, load.instance, self.origin);
                }
            }
            load.signals.cpu.permille = load.signals.cpu.permille.max(sampled.latest.permille);
            self.instances.insert(load.instance, sampled);
        }
    }
}

impl Sampled {
    fn start_reading(&mut self, context: &Context, id: InstanceId, origin: Instant) {
        let Some(instance) = context.consensus.with_state(|state| state.instances.get(id).cloned()) else {
            return;
        };
        let Some(engine) = engine(context, instance.engine).map(Arc::clone) else { return };
        self.cpu_millis = instance.resources.cpu_millis;
        let mut source = std::mem::take(&mut self.source);
        let busy_ms = self.busy_ms;
        self.task = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let times = engine.cpu_times(id, &mut source).await;
            (source, times.map(|times| Reading { at: millis_since(origin), busy_ms, times }))
        })));
    }

    fn take_result(&mut self) {
        let Some(result) = self.task.as_mut().and_then(FutureExt::now_or_never) else { return };
        let (source, reading) = result.unwrap_or_default();
        self.source = source;
        self.task = None;
        self.record(reading);
    }

    fn record(&mut self, reading: Option<Reading>) {
        self.latest = match reading {
            Some(reading) => self.meter.record(reading, self.cpu_millis),
            None => {
                self.meter.pause();
                CpuUse::default()
            }
        };
    }
}
