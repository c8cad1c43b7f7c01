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
  submitter:
    workers: 4
  stager:
    batch_size: 200

# The other nodes. A follower needs at least one, here or in ACCUMEN_SEQUENCER_RPC.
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
