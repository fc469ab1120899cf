FROM python:3-slim
ARG PIP_INDEX_URL PIP_TRUSTED_HOST
RUN python -m pip install --no-cache-dir "dask[distributed]"
WORKDIR /job
COPY primes.py .
