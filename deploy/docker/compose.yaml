# A scheduler and two workers on one machine, and a Dask script on them:
#
#     export COMPOSE_FILE=deploy/docker/compose.yaml FILES=/folder/of/script/and/data
#     docker compose up --build --detach --scale worker=2
#     docker compose run --rm client script.py
#
# The scheduler creates the cluster's secret. Workers and clients get tickets, because tasks can read a worker's files.
name: starling

x-node: &node
  image: starling
  init: true
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-command: &command
  <<: *node
  restart: "no"
  healthcheck: {disable: true}

services:
  scheduler:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
      # Without a value in the environment, the Dockerfile's default holds.
      args: [PYTHON_VERSION, EXTRA_PIP_PACKAGES]
    ports: ["127.0.0.1:8786:8786"]
    volumes:
      - data:/var/lib/starling/data
      - secret:/var/lib/starling/.config/starling

  # Runs at each `up` and `run`, and replaces the tickets that are missing or that the cluster refuses.
  tickets:
    <<: *command
    entrypoint: [sh, -euc]
    command:
      - |
        umask 077
        starling status --join scheduler >/dev/null
        for role in worker client; do
          file=tickets/$$role/secret
          starling status --secret-file $$file --join scheduler >/dev/null 2>&1 && continue
          starling ticket --role $$role --expires "${TICKET_LIFETIME:-3650d}" --address scheduler >$$file.new
          mv $$file.new $$file
        done
    depends_on:
      scheduler:
        condition: service_healthy
    volumes:
      - secret:/var/lib/starling/.config/starling:ro
      - worker-ticket:/var/lib/starling/tickets/worker
      - client-ticket:/var/lib/starling/tickets/client

  worker:
    <<: *node
    command:
      - --role=worker
      - --join=scheduler
      - --listen=:8786
      - --python=/usr/local/bin/python3
      - --memory-limit=${MEMORY_LIMIT:-2GiB}
    depends_on:
      tickets:
        condition: service_completed_successfully
    # Longer than the 60 s in which a worker hands over its data.
    stop_grace_period: 90s
    # The process needs some headroom above --memory-limit.
    mem_limit: ${CONTAINER_MEMORY:-3g}
    volumes:
      - worker-ticket:/var/lib/starling/.config/starling:ro
      - ${FILES:-/srv}:/srv:ro

  # Runs a script for Dask, in which `Client()` connects to this cluster. Its profile keeps `up` from starting it.
  client:
    <<: *command
    profiles: [client]
    entrypoint: [python, -m, starling]
    working_dir: /srv
    environment:
      DASK_SCHEDULER_ADDRESS: tcp://scheduler:8786
    depends_on:
      tickets:
        condition: service_completed_successfully
    volumes:
      - client-ticket:/var/lib/starling/.config/starling:ro
      - ${FILES:-/srv}:/srv:ro

volumes:
  data:
  secret:
  worker-ticket:
  client-ticket:
