# The shortest time from a transaction to its receipt. Blocks are small: what does not fit waits for the next one.
block_time: "500ms"
max_transactions: 100
execution:
  workers: 4
  timeout: "5s"
bridge:
  stager:
    flush_interval: "100ms"
