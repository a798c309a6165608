# Installs the Debian package that the "build" script puts next to a copy of this file. Set the join addresses in agent.toml:
#   docker build --tag autopilot target/package
#   docker run --network host --volume autopilot:/var/lib/autopilot --volume "$PWD/agent.toml:/etc/autopilot/agent.toml" autopilot
FROM debian:stable-slim
COPY autopilot.deb /tmp/autopilot.deb
RUN dpkg --install /tmp/autopilot.deb && rm /tmp/autopilot.deb
USER autopilot
VOLUME /var/lib/autopilot
EXPOSE 8300/tcp 8301/udp 8500/tcp
ENTRYPOINT ["autopilot"]
CMD ["agent", "--config", "/etc/autopilot/agent.toml"]
