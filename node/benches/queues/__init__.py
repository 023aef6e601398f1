"""The job queues that `jobs.py` and `everyday.py` compare."""
