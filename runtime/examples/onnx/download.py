"""Downloads all-MiniLM-L6-v2 (Apache-2.0) into the directory `model`."""

import shutil
from pathlib import Path

from huggingface_hub import hf_hub_download

Path("model").mkdir(exist_ok=True)
for name in ["tokenizer.json", "onnx/model.onnx"]:
    shutil.copy(hf_hub_download("Xenova/all-MiniLM-L6-v2", name), Path("model", Path(name).name))
