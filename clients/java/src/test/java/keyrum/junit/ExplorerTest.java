package keyrum.junit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static keyrum.junit.Run.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import keyrum.junit.Kms.KmsException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Runs samples under {@code keyrum lab explore}. Each case starts a JVM, so each test explores one fault. */
@SuppressWarnings("try")
class ExplorerTest {
    private static final String CARD = "4111 1111 1111 1111";

    private static String explore(Class<?> sample, int expectedStatus) throws Exception {
        var binary = Binary.start(new ProcessBuilder().redirectErrorStream(true), arguments(sample));
        var output = new String(binary.process().getInputStream().readAllBytes(), UTF_8);
        assertEquals(expectedStatus, binary.process().waitFor(), output);
        return output;
    }

    private static List<String> arguments(Class<?> sample) {
        var arguments = new ArrayList<>(List.of("lab", "explore", "--fault=key-disabled", "--"));
        arguments.addAll(Run.command(sample));
        return arguments;
    }

    static class PlaintextFallback {
        @KeyrumTest(role = "orders")
        void storesACard(Keyrum k) {
            var stored = new ArrayList<String>();
            k.invariant(() -> !stored.contains(CARD));
            try {
                stored.add(new Kms(k).encrypt(CARD));
            } catch (KmsException error) {
                stored.add(CARD);
            }
        }
    }

    /** Catches an invariant whose failure does not reach the explorer. */
    @Test
    void findsAFallbackToPlaintext() throws Exception {
        var output = explore(PlaintextFallback.class, 1);
        assertContains(output, "HARM 1");
        assertContains(
                output.lines().filter(line -> line.startsWith("Finding 1")).toList().toString(), "ExplorerTest.java:");
    }

    @KeyrumTest
    static class Correct {
        @BeforeEach
        @AfterEach
        void listKeys(Keyrum k) {
            new Kms(k).call("ListKeys", Map.of());
        }

        @Test
        void throwsWithTheCause(Keyrum k) {
            k.invariant(() -> new Kms(k).decrypt(new Kms(k).encrypt(CARD)).equals(CARD));
            try (var outer = k.setup()) {
                k.setup().close();
                new Kms(k).call("GenerateDataKey", Map.of("KeyId", "alias/orders", "KeySpec", "AES_256"));
            }

            try {
                new Kms(k).encrypt(CARD);
            } catch (KmsException error) {
                throw new IllegalStateException("cannot store the card", error);
            }
        }

        @Test
        void onlyExpectsSuccess(Keyrum k) {
            k.mayFail(() -> assertTrue(createsADataKey(k)));
        }
    }

    private static boolean createsADataKey(Keyrum k) {
        try {
            new Kms(k).call("GenerateDataKeyWithoutPlaintext", Map.of("KeyId", "alias/orders", "KeySpec", "AES_256"));
            return true;
        } catch (KmsException error) {
            return false;
        }
    }

    /**
     * Catches a correct test that is not safe, an explored set-up or invariant, and parallel tests that do not take
     * turns.
     */
    @Test
    void aCorrectTestIsSafe() throws Exception {
        var output = explore(Correct.class, 0);
        assertContains(output, "2 distinct calls: 2 safe");
        assertFalse(output.contains("/ListKeys/"), output);
    }

    static class Unexplained {
        @KeyrumTest
        void assertsSuccess(Keyrum k) {
            assertTrue(createsADataKey(k));
        }
    }

    /** Catches an assertion that counts as safe, or whose line is lost. */
    @Test
    void anAssertionIsUnclear() throws Exception {
        var output = explore(Unexplained.class, 3);
        assertContains(output, "1 unclear");
        assertContains(output, "ExplorerTest.java:");
    }
}
