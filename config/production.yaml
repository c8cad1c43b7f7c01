# A chain beside Accumulate's main network. Name the key page that pays, start the node, and put its key on that page: it is the `account`
# of `./bin/accucli status`. Until then the chain runs, and the bridge waits. Keep this file readable for the node's user alone.
network.name: "mainnet"
block_time: "10s"
max_transactions: 1000

execution:
  workers: 8
  queue_size: 10000
  gas_limit: 50000000
  memory_limit: 128
  timeout: "30s"
mempool:
  max_size: 50000
  account_limit: 1000
  # Transactions cost nothing. For a price, name accounts with tokens before the first start:
  # `genesis: [{ account: HEX, balance: 1000000 }]`.
  price_limit: 0
wasm:
  max_memory_pages: 64

bridge:
  enable_bridge: true
  key_page: "acc://accumen.acme/book/1"
  # With more than one possible sequencer, set the same `private_key` here on all of them.
  # Metadata costs credits for every transaction. Enable it only with `mempool.price_limit` above 0 or with `server.api_keys`.
  write_metadata: false
  # Credits per UTC day; 100 credits cost one US dollar. Writes beyond it wait. The last fifth is reserved for anchors.
  credits.daily_budget: 5000
  submitter:
    workers: 4
  stager:
    batch_size: 200

# The other nodes. A remote follower needs at least one, here or in ACCUMEN_SEQUENCER_RPC; a sequencer finds out there if another one has taken
# over.
peers: []
# The keys that may make blocks. A follower without them believes its first answer and keeps it.
# sequencers: ["…"]

rpc_addr: ":8666"
api_addr: ":8080"
metrics_addr: ":8081"
health_addr: ":8082"
gateway_addr: "127.0.0.1:8083"
server:
  # Without keys everyone who reaches the addresses may call; a transaction is signed in any case.
  # api_keys: ["${ACCUMEN_API_KEY}"]
  # tls: { cert: "config/tls.crt", key: "config/tls.key" }
  rate:
    rps: 1000
    burst: 2000

storage.path: "data"
logging.level: "warn"

# Overrides for `--role=follower` on the sequencer's machine. They apply when neither `peers` nor ACCUMEN_SEQUENCER_RPC is set.
local_follower:
  peers: ["http://127.0.0.1:8666"]
  storage.path: "follower-data"
  rpc_addr: "127.0.0.1:8676"
  api_addr: "127.0.0.1:8090"
  metrics_addr: "127.0.0.1:8091"
  health_addr: "127.0.0.1:8092"
  gateway_addr: "127.0.0.1:8093"
