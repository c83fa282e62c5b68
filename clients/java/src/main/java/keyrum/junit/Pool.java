package keyrum.junit;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;

/**
 * The clusters of this JVM. Each serves one test at a time.
 *
 * <p>A test takes the oldest idle cluster with its flags, or starts one, so a serial run keeps one endpoint. Tests wait
 * for each other only if they must use the <em>shared</em> cluster: the explorer's, or the one in the JVM's system
 * properties.
 */
final class Pool {
    private static final List<Cluster> clusters = new ArrayList<>();
    /** The thread that has taken each cluster in use. */
    private static final Map<Cluster, Thread> busy = new HashMap<>();
    private static Cluster shared;

    private Pool() {}

    /** Returns a cluster that no other test uses until it is given back. */
    static Cluster take(List<String> flags) {
        var idle = takeIdle(flags);
        if (idle != null) {
            return idle;
        }

        // Parallel tests start their clusters at the same time.
        var started = Cluster.start(flags);
        synchronized (Pool.class) {
            clusters.add(started);
            claim(started);
        }
        return started;
    }

    private static synchronized Cluster takeIdle(List<String> flags) {
        attachToExplorer();
        if (shared != null && shared.isExplored() && !shared.isSeeded
                && flags.stream().anyMatch(flag -> flag.startsWith("--seed-file"))) {
            throw new KeyrumError("the test has seed files, but the explorer's cluster has none: "
                    + "pass --seed-file to `keyrum lab explore`");
        }

        while (shared != null && (shared.isExplored() || flags.isEmpty())) {
            if (claim(shared)) {
                return shared;
            }
            try {
                Pool.class.wait();
            } catch (InterruptedException error) {
                throw Cluster.interrupted(error);
            }
        }

        for (var cluster : clusters) {
            if (cluster.flags.equals(flags) && claim(cluster)) {
                return cluster;
            }
        }
        return null;
    }

    static synchronized void giveBack(Cluster cluster) {
        busy.remove(cluster);
        Pool.class.notifyAll();
    }

    /** Stops a cluster that no longer works, so that it fails no further test. The shared one cannot be replaced. */
    static synchronized void discard(Cluster cluster) {
        if (cluster != shared) {
            clusters.remove(cluster);
            cluster.stop();
        }
        giveBack(cluster);
    }

    /**
     * Runs an action on the shared cluster, while no other thread's test can disturb it. The first call selects that
     * cluster.
     */
    static void withShared(Consumer<Cluster> action) {
        var own = takenByThisThread();
        if (own != null && share(own)) {
            action.accept(own);
            return;
        }

        var cluster = take(List.of());
        while (!share(cluster)) {
            giveBack(cluster);
            cluster = take(List.of());
        }
        try {
            // The last test may have left a fault.
            cluster.post("reset", Map.of());
            action.accept(cluster);
        } finally {
            giveBack(cluster);
        }
    }

    private static synchronized Cluster takenByThisThread() {
        return busy.keySet().stream()
                .filter(cluster -> busy.get(cluster) == Thread.currentThread() && cluster.flags.isEmpty())
                .findAny()
                .orElse(null);
    }

    /** Makes a cluster the shared one, and returns false if another already is. */
    private static synchronized boolean share(Cluster cluster) {
        if (shared == null) {
            shared = cluster;
        }
        return shared == cluster;
    }

    /** Marks a cluster as busy, and returns false if it already was. */
    private static boolean claim(Cluster cluster) {
        return busy.putIfAbsent(cluster, Thread.currentThread()) == null;
    }

    private static void attachToExplorer() {
        var readyFile = System.getenv("KEYRUM_EXPLORE_READY_FILE");
        if (shared == null && readyFile != null && !readyFile.isEmpty()) {
            shared = Cluster.attach(readyFile);
        }
    }
}
