# A chain beside the test network of Accumulate. Name the key page that pays, start the node, and put its key on that page: it is the
# `account` of `./bin/accucli status`. Until then the chain runs, and the bridge waits.
network.name: "testnet"
block_time: "5s"
max_transactions: 1000

execution:
  workers: 4
  gas_limit: 50000000
mempool:
  max_size: 50000
  # Transactions cost nothing. For a price, name accounts with tokens in `genesis` before the first start.
  price_limit: 0
wasm:
  max_memory_pages: 64

bridge:
  enable_bridge: true
  key_page: "acc://accumen-staging.acme/book/1"
  # With more than one possible sequencer, set the same `private_key` here on all of them.
  # Metadata costs credits for every transaction. Enable it only with `mempool.price_limit` above 0 or with `server.api_keys`.
  write_metadata: false
  # Credits per UTC day; 100 credits cost one US dollar. Writes beyond it wait. The last fifth is reserved for anchors.
  credits.daily_budget: 10000
  submitter:
    workers: 4
  stager:
    batch_size: 200

# The other nodes. A remote follower needs at least one, here or in ACCUMEN_SEQUENCER_RPC.
peers: []

rpc_addr: ":8666"
api_addr: ":8080"
metrics_addr: ":8081"
health_addr: ":8082"
gateway_addr: "127.0.0.1:8083"
server.rate:
  rps: 1000
  burst: 2000

storage.path: "data"
logging.level: "info"

# Overrides for `--role=follower` on the sequencer's machine. They apply when neither `peers` nor ACCUMEN_SEQUENCER_RPC is set.
local_follower:
  peers: ["http://127.0.0.1:8666"]
  storage.path: "follower-data"
  rpc_addr: "127.0.0.1:8676"
  api_addr: "127.0.0.1:8090"
  metrics_addr: "127.0.0.1:8091"
  health_addr: "127.0.0.1:8092"
  gateway_addr: "127.0.0.1:8093"
