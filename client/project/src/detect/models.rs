//! Settings for a server that runs a model: it loads slowly, answers slowly, and needs memory for its weights.

use super::model_routes;
use super::servers::SESSION_SLOTS;
use super::settings::{Detected, Server};
use super::tree::Tree;

const LIBRARIES: &str = "@huggingface/transformers @xenova/transformers ctranslate2 diffusers fastembed faster-whisper \
    llama-cpp-python node-llama-cpp onnxruntime onnxruntime-node openai-whisper sentence-transformers transformers vllm";
const WEIGHTS: &str = r"\.(safetensors|gguf|onnx|pth?)$|model\.bin$";
/// Requests share the instance's cores, so more at once only make each of them slower.
const CONCURRENCY_MAX: u32 = 4;
const LIMIT: &str = "10m";

pub(super) fn apply(tree: &Tree, found: &mut Detected) {
    let command = found.line.clone();
    let is_known_server = found.server != Server::Worker && model_routes::of_server(&command, found);
    let Some(library) = tree.needs(LIBRARIES).or(is_known_server.then_some("a model server")) else { return };
    if found.server == Server::Files {
        return;
    }
    let sizes = tree.paths(WEIGHTS).into_iter().filter_map(|path| tree.dir.join(path).metadata().ok());
    // Weights are often converted to a wider type, or copied, while they load.
    let weights_mb = (2 * sizes.map(|file| file.len()).sum::<u64>()) >> 20;
    found.memory_mb = found.memory_mb.max(1024).saturating_add(weights_mb.try_into().unwrap_or(u32::MAX));
    if found.server == Server::Worker {
        return;
    }
    if !is_known_server {
        model_routes::of_app(tree, found);
    }
    found.set("startup_timeout_ms", LIMIT);
    found.set("cancel_on_disconnect", true);
    if found.concurrency < SESSION_SLOTS {
        found.concurrency = found.concurrency.min(CONCURRENCY_MAX);
    }
    if found.can_stream() {
        found.set("timeout_ms", LIMIT);
        // A server may send the head before it has read the prompt.
        found.set("stream_idle_ms", LIMIT);
    } else {
        found.more.entry("timeout_ms".to_owned()).or_insert(LIMIT.into());
    }
    found.notes.push(format!(
        "the settings are for a model, because the project uses {library}; raise `cpu_millis` to give it more than one core"
    ));
}
