"""Embeddings and chat in OpenAI's protocol."""

import json
import time
import uuid
from collections.abc import Iterator
from typing import Annotated, Any, Literal

import torch
from fastapi import Body, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response, StreamingResponse
from pydantic import BaseModel, Field
from sentence_transformers import SentenceTransformer
from tokenizers.decoders import DecodeStream
from transformers import AutoModelForCausalLM, AutoTokenizer

embedder = SentenceTransformer("weights/all-MiniLM-L6-v2", device="cpu")
tokenizer = AutoTokenizer.from_pretrained("weights/SmolLM2-135M-Instruct")
model = AutoModelForCausalLM.from_pretrained("weights/SmolLM2-135M-Instruct", dtype=torch.float32)
app = FastAPI()


class Chat(BaseModel):
    messages: list[dict[str, str]] = Field(min_length=1)
    max_completion_tokens: int | None = Field(None, ge=1, le=2048)
    max_tokens: int | None = Field(None, ge=1, le=2048)
    stream: bool | None = None
    stream_options: dict[str, bool] | None = None
    # Refused and not ignored, because they change what the caller expects to pay for.
    n: Literal[1] | None = None
    stop: None = None


def refusal(message: str) -> Response:
    return JSONResponse({"error": {"message": message, "type": "invalid_request_error"}}, status_code=400)


@app.exception_handler(RequestValidationError)
def invalid(_: Request, error: RequestValidationError) -> Response:
    return refusal("; ".join(f"{problem['loc'][-1]}: {problem['msg']}" for problem in error.errors()))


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


def chat(asked: Chat) -> Response:
    prompt = tokenizer.encode(tokenizer.apply_chat_template(asked.messages, add_generation_prompt=True, tokenize=False))
    max_tokens = asked.max_completion_tokens or asked.max_tokens or 256
    if len(prompt) + max_tokens > model.config.max_position_embeddings:
        return refusal(f"the prompt and the completion may have {model.config.max_position_embeddings} tokens together")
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
        if asked.stream_options and asked.stream_options.get("include_usage"):
            yield event(choices=[], usage=usage(count))
        yield "data: [DONE]\n\n"

    def whole() -> Iterator[str]:
        texts = []
        for text in generate(prompt, max_tokens):
            texts.append(text)
            # Lets the server stop here if the connection is closed.
            yield ""
        choice = {**end(len(texts)), "message": {"role": "assistant", "content": "".join(texts)}}
        yield json.dumps({**head, "object": "chat.completion", "choices": [choice], "usage": usage(len(texts))})

    # The headers are sent before the model runs, so a cancelled request pays for its prompt.
    headers = {"Muster-Usage": f"prompt_tokens={len(prompt)}"}
    if asked.stream:
        return StreamingResponse(events(), headers=headers, media_type="text/event-stream")
    return StreamingResponse(whole(), headers=headers, media_type="application/json")


app.post("/v1/embeddings")(embeddings)
app.post("/v1/chat/completions")(chat)
