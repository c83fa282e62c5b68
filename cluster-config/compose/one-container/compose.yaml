# A whole cluster in one container, at http://127.0.0.1:4566. Start with this file to test an application:
#
#   docker compose up --wait
#   docker compose exec keyrum keyrum fault outage us-east-1
#   docker compose exec keyrum keyrum test reset
#
# See docs/guides/containers.md for more. Anyone who can reach the endpoint can use every key, so its port is published
# only on 127.0.0.1.
services:
  keyrum:
    image: keyrum:3.0.0
    ports: ["127.0.0.1:4566:4566"]
    volumes: ["keyrum:/var/lib/keyrum"]

volumes:
  keyrum:
