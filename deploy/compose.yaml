# One broker with a volume. Set HTTP_TOKEN, and run `docker compose up`. See docs/deploy.md.
name: exactlog

services:
  exactlog:
    build: ..
    environment:
      # Programs on the host use 127.0.0.1:9092, and other containers use exactlog:19092.
      EXACTLOG_ADVERTISED: ""
      EXACTLOG_LISTENERS: HOST://0.0.0.0:9092,CONTAINERS://0.0.0.0:19092
      EXACTLOG_ADVERTISED_LISTENERS: HOST://127.0.0.1:9092,CONTAINERS://exactlog:19092
      EXACTLOG_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,CONTAINERS:PLAINTEXT
      EXACTLOG_HTTP_HOST: 0.0.0.0
      EXACTLOG_HTTP_PORT: "8080"
      EXACTLOG_HTTP_TOKEN: ${HTTP_TOKEN:?set HTTP_TOKEN to the password of the console and the HTTP API}
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:8080:8080
    volumes:
      - data:/data
    ulimits:
      nofile: 16384
    restart: unless-stopped
    stop_grace_period: 1m

volumes:
  data:
