def handle(event, context):
    """`event` is the request's body: the value if it is JSON, else the text. The result is the answer."""
    name = event or "world"
    return f"Hello, {name}!\n"
