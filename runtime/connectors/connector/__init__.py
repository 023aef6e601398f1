"""Sends a broker's messages to one function. `muster connect` deploys this package with one of its `sources`.

`bridge` is the loop: it fetches `message`s from a source, has the `sender` commit them, and then acknowledges them.
`cloudevents` finds a publisher's own event in a message. `settings` reads the environment, and `status` reports the state and the lag.
"""
