const express = require("express");

const app = express();
app.use(express.json());

app.get("/", (request, response) => response.send("Hello"));
app.post("/sum", (request, response) => response.json({ sum: request.body.reduce((a, b) => a + b, 0) }));

app.listen(process.env.PORT || 3000);
