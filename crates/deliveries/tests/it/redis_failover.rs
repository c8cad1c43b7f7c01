//! A failover between two real Redis servers behind one address.
//!
//! The proxy routes only new connections to the new primary, as a changed DNS record does.

mod external {
    use bowline_deliveries::{RedisConfig, RedisQueue};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::watch;

    use crate::redis_server::RedisServer;
    use crate::rig::until_true;

    #[tokio::test]
    async fn the_queue_leaves_a_server_that_became_a_replica() {
        let (old, new) = (RedisServer::start(false).await, RedisServer::start(false).await);
        let (primary, route) = watch::channel(old.port);
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("redis://{}", proxy.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut client, _)) = proxy.accept().await {
                let port = *route.borrow();
                let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
            }
        });
        let queue = RedisQueue::connect(RedisConfig::at(url)).await.unwrap();
        queue.settle("worker").await.unwrap();

        old.ask::<()>(&format!("REPLICAOF 127.0.0.1 {}", new.port)).await;
        assert!(queue.settle("worker").await.is_err());
        primary.send_replace(new.port);
        // This call is a script, whose errors Redis reports differently.
        until_true(async || queue.start_over().await.is_ok()).await;
        until_true(async || new.ask::<(String, u64)>("PUBSUB NUMSUB action_jobs_wake").await.1 == 1).await;
    }
}
