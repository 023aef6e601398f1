import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from dbos import DBOS, SetWorkflowID
from fastapi import FastAPI

DBOS(config={"name": "orders", "system_database_url": os.environ["DATABASE_URL"]})


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    # This also resumes the workflows that an earlier instance has left unfinished.
    DBOS.launch()
    yield
    DBOS.destroy()


app = FastAPI(lifespan=lifespan)


@DBOS.step()
def perform(step: str) -> str:
    return f"{step} by {os.environ['MUSTER_INSTANCE']}"


@DBOS.workflow()
def fulfil() -> list[str]:
    charged = perform("charged")
    DBOS.sleep(15)
    return [charged, perform("shipped")]


@app.post("/orders/{order}")
def start(order: str) -> str:
    with SetWorkflowID(order):
        return DBOS.start_workflow(fulfil).workflow_id


@app.get("/orders/{order}")
def result(order: str) -> list[str]:
    return DBOS.retrieve_workflow(order).get_result()
