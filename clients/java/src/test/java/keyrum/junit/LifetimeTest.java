package keyrum.junit;

import static keyrum.junit.Run.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.lang.ProcessBuilder.Redirect;
import java.net.URI;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import keyrum.junit.Kms.KmsException;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Tests when clusters are reused, and when they stop. */
@SuppressWarnings("try")
@Timeout(value = 5, unit = TimeUnit.MINUTES)
class LifetimeTest {
    static class Ending {
        @KeyrumTest
        void endsOnRequest() throws Exception {
            System.gc();
            System.out.println("running");
            switch (System.in.read()) {
                case 'h' -> Runtime.getRuntime().halt(1);
                case 'o' -> throw new OutOfMemoryError();
                default -> {}
            }
        }
    }

    /** Catches a cluster or a file that outlives a JVM which exits, crashes, or is killed as at Surefire's timeout. */
    @Test
    void noClusterOutlivesItsJvm(@TempDir Path temporary) throws Exception {
        for (var ending : List.of("exit", "halt", "out of memory", "kill")) {
            var builder = new ProcessBuilder(Run.command(Ending.class, "-Djava.io.tmpdir=" + temporary));
            builder.environment().put("TMPDIR", temporary.toString());
            var jvm = builder.redirectError(Redirect.DISCARD).start();
            assertEquals("running", jvm.inputReader().readLine(), ending);
            var clusters = jvm.children().toList();
            assertEquals(1, clusters.size(), ending);

            if (ending.equals("kill")) {
                jvm.toHandle().destroyForcibly();
            } else {
                jvm.getOutputStream().write(ending.charAt(0));
                jvm.getOutputStream().flush();
            }
            // An orphan that nobody has reaped is still alive, but has no command.
            while (clusters.get(0).info().command().isPresent()) {
                Thread.sleep(20);
            }
            assertEquals(List.of(), List.of(temporary.toFile().list()), ending);
        }
    }

    static class TimedOut {
        @KeyrumTest
        @Timeout(1)
        void hangs(Keyrum k) throws InterruptedException {
            endpoints.add(k.endpoint());
            stale = k;
            staleFault = k.fault("pause eu-west-1/1");
            new CountDownLatch(1).await();
        }
    }

    private static final List<URI> endpoints = new CopyOnWriteArrayList<>();
    private static Keyrum stale;
    private static Scope staleFault;

    @KeyrumTest
    static class Next {
        @RepeatedTest(2)
        void isNotDisturbed(Keyrum k) {
            endpoints.add(k.endpoint());
            try (var down = k.outage("us-east-1")) {
                staleFault.close();
                assertContains(
                        assertThrows(KeyrumError.class, () -> stale.fault("heal")).getMessage(), "has ended");
                assertThrows(KmsException.class, () -> new Kms(k).encrypt("order"));
                new Kms(k.endpoint(), "eu-west-1").encrypt("order");
            }
        }
    }

    /** Catches a timeout that loses its cluster, and a finished test that controls the cluster of the next. */
    @Test
    void serialTestsReuseOneCluster() {
        Run.of(TimedOut.class).expect(0, 1);
        Run.of(Next.class).expect(2, 0);
        assertEquals(List.of(endpoints.get(0), endpoints.get(0), endpoints.get(0)), endpoints);
    }

    @KeyrumTest(flags = "--account=444455556666")
    static class Crash {
        private static URI crashed;

        @RepeatedTest(2)
        void losesItsClusterOnce(Keyrum k) {
            if (crashed != null) {
                assertNotEquals(crashed, k.endpoint());
                return;
            }
            crashed = k.endpoint();
            var cluster = ProcessHandle.current().children()
                    .filter(child -> child.info().commandLine().orElse("").contains("444455556666"))
                    .findFirst()
                    .orElseThrow();
            cluster.destroy();
            cluster.onExit().join();
        }
    }

    /** Catches a test that passes without its notices, and a dead cluster that fails all later tests. */
    @Test
    void aDeadClusterFailsOneTest() {
        assertContains(Run.of(Crash.class).expect(1, 1).failures().get(0).getMessage(), "Check that the cluster runs");
    }
}
