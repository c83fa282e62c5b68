package keyrum.junit;

import com.google.gson.JsonObject;
import java.util.Collections;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.function.Executable;
import org.opentest4j.TestAbortedException;

/**
 * Reports the life of one test through the test protocol. The cluster judges these facts, and words what is printed.
 */
final class RunningTest {
    private record Invariant(String name, Executable check) {}

    /** Null for the root user. */
    final String role;
    final String roleSourceArn;
    final Session session;
    final String region;

    private final Cluster cluster;
    private final String name;
    private final Class<?> testClass;
    private final boolean isStrict;
    private final long number;
    private final List<Invariant> invariants = new CopyOnWriteArrayList<>();
    private final Set<Throwable> reported = Collections.newSetFromMap(new IdentityHashMap<>());

    /** A test whose body never runs is skipped. */
    private String outcome = "skipped";
    private String phase = "setup";
    private boolean isInBody;
    private int setupScopes;
    /** The cluster's report about the first failure, or about the latest exception that left {@code mayFail}. */
    private String report = "";
    private boolean hasFailure;
    private volatile boolean hasEnded;

    /** Takes a cluster, and begins the test in its set-up phase. The nearest annotation is the first. */
    RunningTest(String name, Class<?> testClass, List<KeyrumTest> annotations) {
        this.name = name;
        this.testClass = testClass;
        role = setting(annotations.stream().map(KeyrumTest::role), "KEYRUM_ROLE");
        roleSourceArn = setting(annotations.stream().map(KeyrumTest::roleSourceArn), "KEYRUM_ROLE_SOURCE_ARN");
        isStrict = annotations.get(0).strict();
        var flags = annotations.stream().map(each -> List.of(each.flags())).filter(each -> !each.isEmpty());
        cluster = Pool.take(flags.findFirst().orElse(List.of()));

        var request = new HashMap<String, Object>(Map.of("name", name, "phase", phase, "language", "java"));
        request.put("role", role);
        request.put("role_source_arn", roleSourceArn);
        JsonObject begun;
        try {
            begun = cluster.post("test/begin", request);
        } catch (RuntimeException | KeyrumError error) {
            Pool.discard(cluster);
            throw error;
        }
        number = begun.get("test").getAsLong();
        session = Session.ofTest(begun);
        region = begun.getAsJsonArray("regions").get(0).getAsString();
    }

    /** Returns the first value that an option has, or else its variable's, or else null. */
    private static String setting(Stream<String> options, String variable) {
        var values = Stream.concat(options, Stream.ofNullable(System.getenv(variable)));
        return values.filter(value -> !value.isEmpty()).findFirst().orElse(null);
    }

    /** Returns the cluster, unless it may already serve another test. */
    Cluster cluster() {
        if (hasEnded) {
            throw new KeyrumError("the test " + name + " has ended. Use the Keyrum parameter of the current test");
        }
        return cluster;
    }

    /** Returns a scope that runs {@code ending} at most once, and never after the test. */
    Scope scope(Runnable ending) {
        var isOpen = new AtomicBoolean(true);
        return () -> {
            if (isOpen.getAndSet(false) && !hasEnded) {
                ending.run();
            }
        };
    }

    synchronized void startBody() {
        outcome = "passed";
        isInBody = true;
        changeSetupScopes(0);
    }

    synchronized void changeSetupScopes(int change) {
        setupScopes += change;
        if (isInBody) {
            enter(setupScopes > 0 ? "setup" : "body");
        }
    }

    private synchronized void enter(String next) {
        if (cluster().isExplored() && !next.equals(phase)) {
            send("phase", Map.of("phase", next));
        }
        phase = next;
    }

    /** Adds an invariant, which is named after the statement that has called {@link Keyrum}. */
    void addInvariant(Executable check) {
        var caller = StackWalker.getInstance().walk(frames -> frames.skip(1)
                .filter(frame -> !frame.getClassName().equals(Keyrum.class.getName()))
                .findFirst()
                .orElseThrow());
        invariants.add(new Invariant(caller.getFileName() + ":" + caller.getLineNumber(), check));
    }

    /** Ends the body, and checks the invariants. Throws an assertion error if any do not hold. */
    void endBody() {
        synchronized (this) {
            isInBody = false;
            enter(invariants.isEmpty() ? "setup" : "invariants");
        }

        Assertions.assertAll("Invariants", invariants.stream().map(invariant -> () -> {
            try {
                invariant.check().execute();
            } catch (Throwable error) {
                reportError(error, Map.of("kind", "invariant", "invariant", invariant.name()));
                throw new AssertionError("the invariant at " + invariant.name() + " does not hold: " + error, error);
            }
        }));
    }

    /** Reports an exception that has left the test, or one of its {@code @BeforeEach} or {@code @AfterEach} methods. */
    synchronized void reportFailure(Throwable error, boolean isCleanup) {
        if (!(error instanceof TestAbortedException)) {
            reportError(error, Map.of("kind", "failure", "cleanup", isCleanup));
        } else if (isInBody && !hasFailure) {
            outcome = "skipped";
        }
    }

    /** Reports each failure in an exception once. It throws nothing, so that the test fails with its own exception. */
    synchronized void reportError(Throwable error, Map<String, ?> fields) {
        for (var member : ErrorFacts.members(error)) {
            if (reported.add(member)) {
                var facts = ErrorFacts.of(member, testClass);
                facts.putAll(fields);
                try {
                    var text = send("error", facts).get("report").getAsString();
                    report = hasFailure ? report : text;
                } catch (KeyrumError unreported) {
                    error.addSuppressed(unreported);
                }
            }
        }

        // The test can still catch an exception that has left `mayFail`.
        if (!fields.get("kind").equals("may_fail")) {
            hasFailure = true;
            if (outcome.equals("passed") && !Boolean.TRUE.equals(fields.get("cleanup"))) {
                outcome = "failed";
            }
        }
    }

    /**
     * Ends the test, gives back its cluster and prints its report. Throws an assertion error if a notice fails the
     * test.
     */
    synchronized void end() {
        var request = new HashMap<String, Object>(Map.of("outcome", outcome, "invariants", invariants.size()));
        request.put("strict", isStrict ? null : false);
        request.put("strict_option", "`@KeyrumTest(strict = false)`");

        JsonObject ended;
        try {
            ended = send("end", request);
        } catch (RuntimeException | KeyrumError error) {
            Pool.discard(cluster);
            throw error;
        } finally {
            hasEnded = true;
        }
        Pool.giveBack(cluster);

        // Surefire 2 drops suppressed exceptions, so the report is printed.
        var notices = ended.get("report").getAsString();
        boolean failsTest = !hasFailure && !ended.get("passed").getAsBoolean();
        var text = (hasFailure ? report : "") + (failsTest ? "" : notices);
        if (!text.isEmpty()) {
            System.err.print(name + ":\n" + text);
        }
        if (failsTest) {
            throw new AssertionError(notices.strip());
        }
    }

    private JsonObject send(String route, Map<String, ?> fields) {
        var request = new HashMap<String, Object>(fields);
        request.put("test", number);
        return cluster().post("test/" + route, request);
    }
}
