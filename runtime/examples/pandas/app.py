import pandas as pd
from flask import Flask, request

app = Flask(__name__)


@app.get("/")
def index() -> str:
    return "Hello. POST a CSV file with the columns region and amount to /totals.\n"


@app.post("/totals")
def totals() -> dict[str, float]:
    return pd.read_csv(request.stream).groupby("region")["amount"].sum().to_dict()
