import hashlib

from fastapi import FastAPI, UploadFile

app = FastAPI()


@app.get("/")
def index() -> dict[str, str]:
    return {"message": "Hello"}


@app.post("/files")
def upload(file: UploadFile) -> dict[str, object]:
    return {"name": file.filename, "size": file.size, "sha256": hashlib.file_digest(file.file, "sha256").hexdigest()}
