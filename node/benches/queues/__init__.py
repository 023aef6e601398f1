"""The job queues that `jobs.py` compares."""
