def handle(event, context):
    """`event` is the request's body: the value if it is JSON, else a string. The result is the response."""
    name = event or "world"
    return f"Hello, {name}!\n"
