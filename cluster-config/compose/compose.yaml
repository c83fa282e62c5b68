# Two Regions with three containers each, and one endpoint that serves both. Start the cluster and check it with:
#
#   docker compose up --wait
#   docker compose exec endpoint keyrum cluster status
#
# To test an application, start with one-container/compose.yaml instead. Here no process controls all nodes, so commands
# such as `keyrum fault outage` and `keyrum test reset` do not work. docs/guides/multi-host.md lists them.
#
# Anyone who can reach the endpoint can use every key, so its port is published only on 127.0.0.1.
name: keyrum

configs:
  # `docker compose up` applies an edit. If it fails, `docker compose logs` says why. The first start fixes the
  # Regions and node IDs, and each node needs a service and a volume below. If you change the port 4599 or 4601, change
  # it everywhere in this file, or the health checks fail.
  topology:
    content: &topology |
      bind = "0.0.0.0"
      credentials = "any"
      anybody_on_the_network = true
      test_clock = true

      [[region]]
      name = "us-east-1"
      nodes = [
        { id = 1, address = "us-east-1-1", api = 4601, peer = 4701, admin = 4801 },
        { id = 2, address = "us-east-1-2", api = 4601, peer = 4701, admin = 4801 },
        { id = 3, address = "us-east-1-3", api = 4601, peer = 4701, admin = 4801 },
      ]

      [[region]]
      name = "eu-west-1"
      nodes = [
        { id = 1, address = "eu-west-1-1", api = 4601, peer = 4701, admin = 4801 },
        { id = 2, address = "eu-west-1-2", api = 4601, peer = 4701, admin = 4801 },
        { id = 3, address = "eu-west-1-3", api = 4601, peer = 4701, admin = 4801 },
      ]

x-keyrum: &keyrum
  image: keyrum:3.0.0
  configs: [topology]
  # Compose replaces a container when its labels change, but not when the content of a config does.
  labels: {keyrum.topology: *topology}

# Each node has its own volume, as a host has its own disk. At the first start, the `bundles` service creates a bundle
# with each node's credentials, and the node unpacks it.
x-node: &node
  <<: *keyrum
  environment: {KEYRUM_DATA: /var/lib/keyrum/node, KEYRUM_PORT: "4601"}
  depends_on:
    bundles: {condition: service_completed_successfully}
  entrypoint:
    - sh
    - -euc
    - |
      bundle=/bundles/$$0-$$1
      [ -e $$KEYRUM_DATA/cluster.json ] || keyrum cluster unpack $$bundle <$$bundle.code
      cat /topology >$$KEYRUM_DATA/topology.toml
      exec keyrum node --region $$0 --node $$1 --config $$KEYRUM_DATA/topology.toml --data $$KEYRUM_DATA
  # A node is ready only when its Region has a quorum, so no node may wait for another node to become healthy.
  healthcheck: {test: [CMD, keyrum, health, "http://127.0.0.1:4601"], interval: 5s, start_period: 60s}
  stop_signal: SIGTERM

services:
  bundles:
    <<: *keyrum
    volumes: ["keys:/var/lib/keyrum", "bundles:/bundles"]
    entrypoint:
      - sh
      - -euc
      - |
        data=/var/lib/keyrum/keys

        # Prints the nodes of a topology file, each as REGION/ID.
        nodes() {
          sed 's/#.*//' $$1 | tr -d " \t\"'" | tr '{,}' '\n' |
            awk -F= '$$1 == "name" { region = $$2 } $$1 == "id" { print region "/" $$2 }' | sort | xargs
        }
        # Bundles a node into a file. This also validates the topology, and saves it for the endpoint.
        bundle() {
          rm -f $$2
          keyrum cluster bundle $$1 --output $$2 --config /topology --data $$data >$$2.code 2>/tmp/log ||
            { cat /tmp/log >&2; exit 1; }
        }

        wanted=$$(nodes /topology)
        if [ -e $$data/topology.toml ] && ! cmp -s /topology $$data/topology.toml; then
          existing=$$(nodes $$data/topology.toml)
          if [ "$$wanted" != "$$existing" ]; then
            echo "keyrum: the volumes hold the nodes $$existing, but the topology lists $${wanted:-none}." \
              'Undo that edit, or delete the cluster and its keys with `docker compose down --volumes`' >&2
            exit 1
          fi
          bundle $${wanted%% *} /tmp/unused
          rm /tmp/unused /tmp/unused.code
        fi

        for node in $${wanted:?the topology lists no nodes}; do
          file=/bundles/$$(echo $$node | tr / -)
          [ -s $$file.code ] || bundle $$node $$file
        done

  us-east-1-1: {<<: *node, command: [us-east-1, "1"], volumes: ["us-east-1-1:/var/lib/keyrum", "bundles:/bundles:ro"]}
  us-east-1-2: {<<: *node, command: [us-east-1, "2"], volumes: ["us-east-1-2:/var/lib/keyrum", "bundles:/bundles:ro"]}
  us-east-1-3: {<<: *node, command: [us-east-1, "3"], volumes: ["us-east-1-3:/var/lib/keyrum", "bundles:/bundles:ro"]}
  eu-west-1-1: {<<: *node, command: [eu-west-1, "1"], volumes: ["eu-west-1-1:/var/lib/keyrum", "bundles:/bundles:ro"]}
  eu-west-1-2: {<<: *node, command: [eu-west-1, "2"], volumes: ["eu-west-1-2:/var/lib/keyrum", "bundles:/bundles:ro"]}
  eu-west-1-3: {<<: *node, command: [eu-west-1, "3"], volumes: ["eu-west-1-3:/var/lib/keyrum", "bundles:/bundles:ro"]}

  endpoint:
    <<: *keyrum
    depends_on:
      bundles: {condition: service_completed_successfully}
    environment: {KEYRUM_DATA: /var/lib/keyrum/keys, KEYRUM_PORT: "4599"}
    volumes: ["keys:/var/lib/keyrum"]
    ports: ["127.0.0.1:4599:4599"]
    entrypoint: [keyrum, endpoint, --config, /topology, --data, /var/lib/keyrum/keys]
    healthcheck: {test: [CMD, keyrum, health, "http://127.0.0.1:4599"], interval: 5s, start_period: 60s}

volumes:
  keys:
  bundles:
  us-east-1-1:
  us-east-1-2:
  us-east-1-3:
  eu-west-1-1:
  eu-west-1-2:
  eu-west-1-3:
