import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.barriers.DistributedBarrier;
import org.apache.curator.framework.recipes.barriers.DistributedDoubleBarrier;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.nodes.PersistentNode;
import org.apache.curator.framework.recipes.queue.SimpleDistributedQueue;
import org.apache.curator.framework.recipes.shared.SharedCount;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.curator.x.discovery.ServiceDiscovery;
import org.apache.curator.x.discovery.ServiceDiscoveryBuilder;
import org.apache.curator.x.discovery.ServiceInstance;
import org.apache.zookeeper.CreateMode;

/** Tests Curator's recipes as applications use them. A failed check ends the program. */
public final class Recipes {
    private static final int SESSION_MS = 20_000;
    private static final long PATIENCE_S = 60;

    private Recipes() {}

    /** Runs all recipes or, with a second argument, keeps one session alive while servers fail. */
    public static void main(String[] args) throws Exception {
        if (args.length > 1) {
            Survivor.run(args[0]);
        } else {
            try (CuratorFramework one = client(args[0]); CuratorFramework other = client(args[0])) {
                locks(one, other);
                leaders(one, other);
                barriers(one, other);
                queue(one, other);
                cache(one, other);
                counts(one, other);
                discovery(one, other);
            }
            System.out.println("all recipes work");
        }
        System.exit(0);
    }

    static CuratorFramework client(String servers) {
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(servers, SESSION_MS, 15_000, new RetryForever(100));
        client.start();
        return client;
    }

    static void check(boolean holds, String what) {
        if (!holds) {
            System.out.println("not so: " + what);
            System.exit(1);
        }
        System.out.println("so: " + what);
    }

    static void await(Callable<Boolean> condition, String what) throws Exception {
        long until = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE_S);
        while (!condition.call() && System.nanoTime() < until) {
            Thread.sleep(10);
        }
        check(condition.call(), what);
    }

    private static void locks(CuratorFramework one, CuratorFramework other) throws Exception {
        ExecutorService threads = Executors.newFixedThreadPool(8);
        AtomicInteger inside = new AtomicInteger();
        List<Future<Boolean>> turns = new ArrayList<>();
        for (int turn = 0; turn < 40; turn++) {
            CuratorFramework client = turn % 2 == 0 ? one : other;
            turns.add(threads.submit(() -> {
                InterProcessMutex lock = new InterProcessMutex(client, "/recipes/lock");
                lock.acquire();
                boolean alone = inside.incrementAndGet() == 1;
                inside.decrementAndGet();
                lock.release();
                return alone;
            }));
        }
        boolean alone = true;
        for (Future<Boolean> turn : turns) {
            alone &= turn.get(PATIENCE_S, TimeUnit.SECONDS);
        }
        check(alone, "a lock has one holder at a time");
        InterProcessReadWriteLock shared = new InterProcessReadWriteLock(one, "/recipes/shared");
        InterProcessReadWriteLock theirs = new InterProcessReadWriteLock(other, "/recipes/shared");
        shared.readLock().acquire();
        check(theirs.readLock().acquire(PATIENCE_S, TimeUnit.SECONDS), "readers share a lock");
        theirs.readLock().release();
        check(!theirs.writeLock().acquire(200, TimeUnit.MILLISECONDS), "a writer waits for the readers");
        shared.readLock().release();
        InterProcessSemaphoreV2 places = new InterProcessSemaphoreV2(one, "/recipes/places", 2);
        var taken = places.acquire(2);
        check(places.acquire(200, TimeUnit.MILLISECONDS) == null, "a semaphore limits its leases");
        places.returnAll(taken);
        threads.shutdown();
    }

    private static void leaders(CuratorFramework one, CuratorFramework other) throws Exception {
        LeaderLatch first = new LeaderLatch(one, "/recipes/leader", "first");
        first.start();
        first.await();
        LeaderLatch second = new LeaderLatch(other, "/recipes/leader", "second");
        second.start();
        await(() -> second.getParticipants().size() == 2, "both clients are candidates");
        check("first".equals(second.getLeader().getId()), "the first candidate is the leader");
        first.close();
        check(second.await(PATIENCE_S, TimeUnit.SECONDS), "the second candidate takes over");
        second.close();
    }

    private static void barriers(CuratorFramework one, CuratorFramework other) throws Exception {
        DistributedBarrier barrier = new DistributedBarrier(one, "/recipes/barrier");
        barrier.setBarrier();
        CompletableFuture<Boolean> waiting = CompletableFuture.supplyAsync(() -> {
            try {
                return new DistributedBarrier(other, "/recipes/barrier").waitOnBarrier(PATIENCE_S, TimeUnit.SECONDS);
            } catch (Exception error) {
                return false;
            }
        });
        Thread.sleep(100);
        check(!waiting.isDone(), "a barrier holds");
        barrier.removeBarrier();
        check(waiting.get(), "the barrier releases its waiter");
        CompletableFuture<Boolean> entering = CompletableFuture.supplyAsync(() -> {
            try {
                return new DistributedDoubleBarrier(other, "/recipes/double", 2).enter(PATIENCE_S, TimeUnit.SECONDS);
            } catch (Exception error) {
                return false;
            }
        });
        DistributedDoubleBarrier both = new DistributedDoubleBarrier(one, "/recipes/double", 2);
        check(both.enter(PATIENCE_S, TimeUnit.SECONDS) && entering.get(), "both enter together");
    }

    private static void queue(CuratorFramework one, CuratorFramework other) throws Exception {
        SimpleDistributedQueue in = new SimpleDistributedQueue(one, "/recipes/queue");
        SimpleDistributedQueue out = new SimpleDistributedQueue(other, "/recipes/queue");
        boolean ordered = true;
        for (int number = 0; number < 20; number++) {
            in.offer(String.valueOf(number).getBytes(StandardCharsets.UTF_8));
        }
        for (int number = 0; number < 20; number++) {
            byte[] taken = out.poll(PATIENCE_S, TimeUnit.SECONDS);
            ordered &= String.valueOf(number).equals(new String(taken, StandardCharsets.UTF_8));
        }
        check(ordered, "a queue keeps its order");
    }

    private static void cache(CuratorFramework one, CuratorFramework other) throws Exception {
        try (CuratorCache cache = CuratorCache.build(other, "/recipes/cached")) {
            cache.start();
            for (int number = 0; number < 50; number++) {
                one.create().creatingParentsIfNeeded().forPath("/recipes/cached/a/" + number, new byte[] {1});
            }
            one.setData().forPath("/recipes/cached/a/7", new byte[] {2});
            one.delete().forPath("/recipes/cached/a/8");
            await(() -> cache.size() == 51 && cache.get("/recipes/cached/a/7").get().getData()[0] == 2,
                    "a cache contains the existing znodes");
        }
    }

    private static void counts(CuratorFramework one, CuratorFramework other) throws Exception {
        try (SharedCount mine = new SharedCount(one, "/recipes/count", 0);
                SharedCount theirs = new SharedCount(other, "/recipes/count", 0)) {
            mine.start();
            theirs.start();
            mine.setCount(7);
            await(() -> theirs.getCount() == 7, "a shared count is shared");
        }
        PersistentNode node = new PersistentNode(one, CreateMode.EPHEMERAL, false, "/recipes/here", new byte[0]);
        node.start();
        check(node.waitForInitialCreate(PATIENCE_S, TimeUnit.SECONDS), "the ephemeral znode exists");
        other.delete().forPath("/recipes/here");
        await(() -> other.checkExists().forPath("/recipes/here") != null, "the znode is recreated after deletion");
        node.close();
    }

    private static void discovery(CuratorFramework one, CuratorFramework other) throws Exception {
        ServiceInstance<Void> instance =
                ServiceInstance.<Void>builder().name("web").address("127.0.0.1").port(80).build();
        try (ServiceDiscovery<Void> mine = services(one, instance); ServiceDiscovery<Void> theirs = services(other, null)) {
            await(() -> theirs.queryForInstances("web").size() == 1, "a service is found");
            mine.unregisterService(instance);
            await(() -> theirs.queryForInstances("web").isEmpty(), "a removed service is not found");
        }
    }

    private static ServiceDiscovery<Void> services(CuratorFramework client, ServiceInstance<Void> instance)
            throws Exception {
        ServiceDiscovery<Void> services = ServiceDiscoveryBuilder.builder(Void.class)
                .client(client)
                .basePath("/recipes/services")
                .thisInstance(instance)
                .build();
        services.start();
        return services;
    }

    /** A client that keeps working while servers fail. Its session, ephemeral znode and watch must survive. */
    private static final class Survivor {
        static void run(String servers) throws Exception {
            ConcurrentLinkedQueue<ConnectionState> states = new ConcurrentLinkedQueue<>();
            CuratorFramework client = client(servers);
            client.getConnectionStateListenable().addListener((of, state) -> states.add(state));
            client.blockUntilConnected();
            client.create().creatingParentsIfNeeded().withMode(CreateMode.EPHEMERAL).forPath("/survivor/here");
            long session = client.getZookeeperClient().getZooKeeper().getSessionId();
            client.create().forPath("/survivor/count", "0".getBytes(StandardCharsets.UTF_8));
            CountDownLatch told = new CountDownLatch(1);
            client.getData().usingWatcher((org.apache.zookeeper.Watcher) event -> {
                if (event.getType() == org.apache.zookeeper.Watcher.Event.EventType.NodeDataChanged) {
                    told.countDown();
                }
            }).forPath("/survivor/here");
            System.out.println("ready");
            Thread ends = new Thread(() -> {
                try {
                    while (System.in.read() >= 0) {}
                } catch (java.io.IOException error) {
                    // The input has ended in this case too.
                }
            });
            ends.start();
            int count = 0;
            long longest = 0;
            while (ends.isAlive()) {
                long begun = System.nanoTime();
                byte[] next = String.valueOf(count + 1).getBytes(StandardCharsets.UTF_8);
                client.setData().forPath("/survivor/count", next);
                count++;
                longest = Math.max(longest, System.nanoTime() - begun);
            }
            String found = new String(client.getData().forPath("/survivor/count"), StandardCharsets.UTF_8);
            check(found.equals(String.valueOf(count)), "all writes are present");
            check(!states.contains(ConnectionState.LOST), "no session was lost");
            check(client.getZookeeperClient().getZooKeeper().getSessionId() == session, "the session ID is unchanged");
            check(client.checkExists().forPath("/survivor/here").getEphemeralOwner() == session, "the ephemeral znode exists");
            client.setData().forPath("/survivor/here", new byte[] {1});
            check(told.await(PATIENCE_S, TimeUnit.SECONDS), "the watch still fires");
            System.out.println(count + " writes, " + states.size() + " changes of the connection, longest "
                    + Duration.ofNanos(longest).toMillis() + " ms");
        }
    }
}
