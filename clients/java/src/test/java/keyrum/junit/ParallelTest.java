package keyrum.junit;

import static java.util.concurrent.TimeUnit.MINUTES;
import static keyrum.junit.Run.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CountDownLatch;
import keyrum.junit.Kms.KmsException;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.Test;

/** Runs three classes of eight tests in JUnit's parallel mode. The property {@code runs} repeats each test. */
@SuppressWarnings("try")
class ParallelTest {
    private static final int RUNS = Integer.getInteger("runs", 1);

    private static volatile boolean hasFailover;
    /** Holds the first tests inside their outages, which proves that they overlap. */
    private static volatile CountDownLatch overlap;

    @KeyrumTest(role = "orders")
    static class Orders {
        @RepeatedTest(8)
        void survivesTheLossOfItsRegion(Keyrum k, RepetitionInfo repetition) throws InterruptedException {
            boolean isEven = repetition.getCurrentRepetition() % 2 == 0;
            var home = new Kms(k.endpoint(), isEven ? "us-east-1" : "eu-west-1");
            var standby = new Kms(k.endpoint(), isEven ? "eu-west-1" : "us-east-1");
            var ciphertext = home.encrypt("order");

            try (var down = k.outage(home.region())) {
                overlap.countDown();
                assertTrue(overlap.await(2, MINUTES), "the tests do not overlap");
                assertEquals("order", decrypt(home, standby, ciphertext));
            }
            assertEquals(3, k.calls(null, null).size());
        }
    }

    static class Invoices extends Orders {}

    static class Refunds extends Orders {}

    private static String decrypt(Kms home, Kms standby, String ciphertext) {
        try {
            return home.decrypt(ciphertext);
        } catch (KmsException error) {
            if (!hasFailover) {
                throw error;
            }
            return standby.decrypt(ciphertext);
        }
    }

    private static Run run(boolean failsOver) {
        hasFailover = failsOver;
        overlap = new CountDownLatch(4);
        return Run.inParallel(8, Orders.class, Invoices.class, Refunds.class);
    }

    /** Catches a test that meets the outage, the reset or the calls of another. */
    @Test
    void everyTestPassesWithAFailover() {
        for (int count = 0; count < RUNS; count++) {
            run(true).expect(24, 0);
        }
    }

    /** Catches a test that passes because another has cleared its outage. */
    @Test
    void everyTestFailsWithoutAFailover() {
        for (int count = 0; count < RUNS; count++) {
            run(false).expect(0, 24).failures().forEach(
                    failure -> assertContains(failure.toString(), "Status Code: 503"));
        }
    }
}
