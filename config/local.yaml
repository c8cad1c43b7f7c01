# A chain for development: `make run-sequencer`. Whoever reaches it may send transactions without a signature, so it listens on this
# machine alone. Every key may be left out; keys may be nested or dotted, and an unknown one is refused by its name.
network.name: "local"
block_time: "1s"
max_transactions: 1000

# Transactions in the form without a signature, and tokens for every account that asks. Both count from the first block on.
unsigned: true
faucet: 1000000000000

execution:
  workers: 4
mempool:
  max_size: 50000

# Nothing leaves this machine. `bowline accumulate-simulator` stands for the outside ledger.
bridge.enable_bridge: false

rpc_addr: "127.0.0.1:8666"
api_addr: "127.0.0.1:8080"
metrics_addr: "127.0.0.1:8081"
health_addr: "127.0.0.1:8082"
# Events, exports, triggers and the console: the node's main address.
gateway_addr: "127.0.0.1:8083"

# The chain ends with the process. It is stored in `storage.path` instead if that folder has data, or if this file has another name.
storage.backend: "memory"
storage.path: "data"
# debug shows each block and each request.
logging.level: "debug"

# Overrides for `--role=follower` on the sequencer's machine. They apply when neither `peers` nor ACCUMEN_SEQUENCER_RPC is set.
local_follower:
  peers: ["http://127.0.0.1:8666"]
  storage.path: "follower-data"
  rpc_addr: "127.0.0.1:8676"
  api_addr: "127.0.0.1:8090"
  metrics_addr: "127.0.0.1:8091"
  health_addr: "127.0.0.1:8092"
  gateway_addr: "127.0.0.1:8093"
