# Three servers for development, without encryption or access control. The API and the web UI are at localhost:8500.
# Build the image with cli/packaging/build-image first. See docs/guide/installing.md.
name: lictor

x-server: &server
  image: localhost/lictor:latest
  pull_policy: never
  restart: unless-stopped
  command:
    - agent
    - -server
    - -bootstrap-expect=3
    - -client=0.0.0.0
    - -ui
    - -retry-join=server-1
    - -retry-join=server-2
    - -retry-join=server-3
    - -retry-interval=2s
  healthcheck:
    # No server is ready until all three have started, so the servers must not use `depends_on` among themselves.
    test: [CMD, lictor, ready]
    interval: 2s
    start_period: 30s

services:
  server-1:
    <<: *server
    hostname: server-1
    volumes: ["server-1:/consul/data"]
    ports: ["127.0.0.1:8500:8500", "127.0.0.1:8600:8600", "127.0.0.1:8600:8600/udp"]
  server-2:
    <<: *server
    hostname: server-2
    volumes: ["server-2:/consul/data"]
  server-3:
    <<: *server
    hostname: server-3
    volumes: ["server-3:/consul/data"]

volumes:
  server-1:
  server-2:
  server-3:
