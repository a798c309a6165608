# Installs the Debian package that the "build" script puts next to a copy of this file. The directory "settings" holds
# agent.toml and the cluster key, and belongs to the user that runs the container:
#   docker build --tag autopilot target/package
#   docker run --network host --user "$(id -u)" --volume "$PWD/data:/var/lib/autopilot" --volume "$PWD/settings:/etc/autopilot" autopilot
FROM debian:stable-slim
COPY autopilot.deb /tmp/autopilot.deb
RUN dpkg --install /tmp/autopilot.deb && rm /tmp/autopilot.deb
USER autopilot
VOLUME /var/lib/autopilot
EXPOSE 8300/tcp 8301/udp 8500/tcp
ENTRYPOINT ["autopilot"]
CMD ["agent", "--config", "/etc/autopilot/agent.toml"]
