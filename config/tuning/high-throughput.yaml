# As many transactions a second as the machine executes. Blocks are large, so a follower needs as much.
block_time: "1s"
max_transactions: 5000
execution:
  workers: 16
  queue_size: 10000
mempool:
  max_size: 100000
  account_limit: 5000
