"""Embeddings and chat in OpenAI's protocol."""

import json
import time
import uuid
from collections.abc import Iterator
from typing import Annotated, Any

import torch
from fastapi import Body, FastAPI
from fastapi.responses import JSONResponse, Response, StreamingResponse
from sentence_transformers import SentenceTransformer
from tokenizers.decoders import DecodeStream
from transformers import AutoModelForCausalLM, AutoTokenizer

embedder = SentenceTransformer("weights/all-MiniLM-L6-v2", device="cpu")
tokenizer = AutoTokenizer.from_pretrained("weights/SmolLM2-135M-Instruct")
model = AutoModelForCausalLM.from_pretrained("weights/SmolLM2-135M-Instruct", dtype=torch.float32)
app = FastAPI()


def embeddings(texts: Annotated[str | list[str], Body(alias="input", embed=True)]) -> dict[str, Any]:
    texts = [texts] if isinstance(texts, str) else texts
    tokens = sum(map(len, embedder.tokenizer(texts, truncation=True)["input_ids"]))
    data = [{"object": "embedding", "index": at, "embedding": row.tolist()} for at, row in enumerate(embedder.encode(texts))]
    return {"object": "list", "model": "minilm", "data": data, "usage": {"prompt_tokens": tokens, "total_tokens": tokens}}


def generate(prompt: list[int], max_tokens: int) -> Iterator[str]:
    """The text of each token."""
    new, cache, text = prompt, None, DecodeStream(skip_special_tokens=True)
    for _ in range(max_tokens):
        with torch.inference_mode():
            output = model(input_ids=torch.tensor([new]), past_key_values=cache, use_cache=True)
        new, cache = [int(output.logits[0, -1].argmax())], output.past_key_values
        if new == [tokenizer.eos_token_id]:
            return
        yield text.step(tokenizer.backend_tokenizer, new[0]) or ""


def chat(
    messages: list[dict[str, str]],
    max_tokens: Annotated[int, Body(ge=1, le=2048)] = 256,
    stream: Annotated[bool, Body()] = False,
    stream_options: dict[str, bool] | None = None,
) -> Response:
    prompt = tokenizer.encode(tokenizer.apply_chat_template(messages, add_generation_prompt=True, tokenize=False))
    head = {"id": uuid.uuid4().hex, "created": int(time.time()), "model": "smollm"}

    def usage(count: int) -> dict[str, int]:
        return {"prompt_tokens": len(prompt), "completion_tokens": count, "total_tokens": len(prompt) + count}

    def end(count: int) -> dict[str, object]:
        return {"index": 0, "finish_reason": "length" if count == max_tokens else "stop"}

    def event(**fields: object) -> str:
        return f"data: {json.dumps({**head, 'object': 'chat.completion.chunk', **fields})}\n\n"

    def events() -> Iterator[str]:
        count = 0
        for text in generate(prompt, max_tokens):
            count += 1
            yield event(choices=[{"index": 0, "delta": {"role": "assistant", "content": text}}])
        yield event(choices=[{**end(count), "delta": {}}])
        if stream_options and stream_options.get("include_usage"):
            yield event(choices=[], usage=usage(count))
        yield "data: [DONE]\n\n"

    if stream:
        return StreamingResponse(events(), media_type="text/event-stream")
    texts = list(generate(prompt, max_tokens))
    choice = {**end(len(texts)), "message": {"role": "assistant", "content": "".join(texts)}}
    return JSONResponse({**head, "object": "chat.completion", "choices": [choice], "usage": usage(len(texts))})


app.post("/v1/embeddings")(embeddings)
app.post("/v1/chat/completions")(chat)
