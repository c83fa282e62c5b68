package keyrum.junit;

import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** Tests the facts on which the explorer calls a failure safe. */
class ErrorFactsTest {
    private final RuntimeException kmsError =
            new RuntimeException("down (Service: Kms, Status Code: 503, Request ID: 1a-2b)");
    private final Executable failingCall = () -> {
        throw kmsError;
    };

    private static Throwable thrownBy(Executable code) {
        return assertThrows(Throwable.class, code);
    }

    private static Map<String, Object> facts(Throwable error) {
        return ErrorFacts.of(error, ErrorFactsTest.class);
    }

    /** Catches a safe failure that loses its link to the KMS error. */
    @Test
    void aRequestIdComesFromAnyCause() {
        for (var error : List.of(
                new IllegalStateException("cannot store", new ExecutionException(kmsError)),
                thrownBy(() -> assertDoesNotThrow(failingCall)),
                thrownBy(() -> assertThrows(IOException.class, failingCall, "with a message")))) {
            assertEquals(List.of("1a-2b"), facts(error).get("request_ids"), error::toString);
        }
    }

    /** Catches an assertion that has found harm, but counts as safe because it quotes or carries the KMS error. */
    @Test
    void anAssertionHasNoRequestId() {
        var quoting = thrownBy(() -> assertEquals("ciphertext", "plaintext after " + kmsError));
        for (var error : List.of(
                quoting,
                new ExecutionException(quoting),
                thrownBy(() -> assertDoesNotThrow(() -> fail(kmsError.getMessage()))),
                thrownBy(() -> fail("leaked", kmsError)))) {
            assertEquals(List.of(), facts(error).get("request_ids"), error::toString);
        }
    }

    /** Catches an assertion that hides behind a KMS error. */
    @Test
    void eachFailureIsAMember() {
        var leak = new AssertionError("leaked");
        var group = thrownBy(() -> assertAll(failingCall, () -> {
            throw leak;
        }));
        assertEquals(List.of(kmsError, leak), ErrorFacts.members(group));

        kmsError.addSuppressed(leak);
        assertEquals(List.of(kmsError, leak), ErrorFacts.members(kmsError));
    }

    /** Catches swapped operands, operands of a negation, and a file error that counts as a lost response. */
    @Test
    void onlyPlainFactsAreReported() {
        assertEquals(List.of(503, 200), facts(thrownBy(() -> assertEquals(200, 503))).get("compared"));
        assertNull(facts(thrownBy(() -> assertNotEquals(200, 200))).get("compared"));
        assertEquals(false, facts(new IllegalStateException(new IOException("disk full"))).get("unanswered"));
    }
}
