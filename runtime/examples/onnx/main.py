import numpy as np
import onnxruntime
from fastapi import FastAPI
from tokenizers import Tokenizer

app = FastAPI()
tokenizer = Tokenizer.from_file("model/tokenizer.json")
tokenizer.no_padding()
session = onnxruntime.InferenceSession("model/model.onnx")


@app.get("/")
def index() -> str:
    return "Hello. GET /embedding?text=… returns a vector."


@app.get("/embedding")
def embedding(text: str) -> list[float]:
    tokens = tokenizer.encode(text)
    inputs = {"input_ids": tokens.ids, "attention_mask": tokens.attention_mask, "token_type_ids": tokens.type_ids}
    states = session.run(None, {name: np.array([values]) for name, values in inputs.items()})[0]
    mean = states[0].mean(axis=0)
    return (mean / np.linalg.norm(mean)).tolist()
