# One keeper. Build from the root of the source: docker build -f scripts/deploy/Dockerfile -t flowkeeper .
FROM python:3.14-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc g++ libc6-dev libgmp-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
RUN python -m venv /opt/keeper
COPY . .
ARG EXTRAS=notify
# the versions that the tests ran with; hashes would need every package of the lock, the tests' too
RUN grep -oE '^[A-Za-z0-9._-]+==[^ ;\\]+' requirements.lock > /versions.txt \
    && /opt/keeper/bin/pip install --no-cache-dir --constraint /versions.txt ./scripts/coincurve ".[$EXTRAS]"

FROM python:3.14-slim
RUN apt-get update && apt-get install -y --no-install-recommends libgmp10 libseccomp2 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --no-create-home --home-dir /keeper --shell /usr/sbin/nologin keeper \
    && install -d -o keeper -g keeper -m 700 /keeper
COPY --from=build /opt/keeper /opt/keeper
ENV PATH=/opt/keeper/bin:$PATH PYTHONUNBUFFERED=1
USER keeper
WORKDIR /keeper
VOLUME /keeper
EXPOSE 4001 9640
HEALTHCHECK --interval=30s --timeout=5s --start-period=2m \
    CMD ["python", "-c", "import urllib.request as u; u.urlopen('http://127.0.0.1:9640/livez', timeout=4)"]
ENTRYPOINT ["keeper"]
CMD ["run", "--home", "/keeper", "--log-json"]
