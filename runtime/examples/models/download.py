"""Downloads the weights into the project, so that they are deployed with it."""

from huggingface_hub import snapshot_download

for model in ["sentence-transformers/all-MiniLM-L6-v2", "HuggingFaceTB/SmolLM2-135M-Instruct"]:
    snapshot_download(model, local_dir=f"weights/{model.split('/')[1]}", allow_patterns=["*.json", "*.safetensors", "*.txt"])
