# Container image with the standard Runyard binary and the tools that stages expect on a host.
#
#   deploy/release.sh target/release/runyard release && docker build -f deploy/docker/Dockerfile -t runyard release
FROM debian:12-slim AS release
COPY runyard-*-linux.tar.gz /release/
RUN tar -xzf "/release/runyard-$(uname -m)-linux.tar.gz" -C /opt

FROM debian:12-slim
# torch.compile and Triton build code at run time, with a compiler and the Python headers.
RUN apt-get update && \
    apt-get install -y --no-install-recommends ca-certificates g++ git git-lfs openssh-client python3 python3-dev python3-venv && \
    rm -rf /var/lib/apt/lists/*
COPY --from=release /opt/runyard /opt/runyard
RUN ln -s /opt/runyard/bin/runyard /usr/local/bin/runyard && \
    useradd --system --uid 997 --home-dir /var/lib/runyard runyard && \
    useradd --system --uid 996 --groups video --home-dir /var/lib/runyard/agent/home runyard-stage && \
    install -d -o runyard -g runyard -m 711 /var/lib/runyard
# Stages do not run as root. If you start the agent as another user (`docker run --user`), set RUNYARD_STAGE_USER to an empty
# value; stages then run as that user.
ENV RUNYARD_SERVER_DIR=/var/lib/runyard/server RUNYARD_AGENT_DIR=/var/lib/runyard/agent RUNYARD_STAGE_USER=runyard-stage
VOLUME /var/lib/runyard
EXPOSE 7443 7444
ENTRYPOINT ["runyard"]
CMD ["--help"]
