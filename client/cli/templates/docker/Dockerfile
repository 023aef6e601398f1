FROM python:3-slim
COPY server.py /
CMD ["python3", "/server.py"]
