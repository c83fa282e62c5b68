package keyrum.junit;

import static keyrum.junit.Run.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;
import static org.junit.jupiter.api.Assumptions.assumeTrue;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.util.List;
import java.util.Map;
import keyrum.junit.Kms.KmsException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;

/** Tests which samples fail, and what they print. */
@SuppressWarnings("try")
class ReportTest {
    static class IdleFault {
        @KeyrumTest
        void strict(Keyrum k) {
            k.outage("us-east-1").close();
        }

        @KeyrumTest(strict = false)
        void lenient(Keyrum k) {
            k.outage("eu-west-1").close();
        }

        @KeyrumTest
        void aborted(Keyrum k) {
            k.outage("us-east-1");
            assumeTrue(false);
        }
    }

    /** Catches a test that passes although its outage has tested nothing, and a notice that fails the wrong test. */
    @Test
    void anIdleFaultFailsItsTest() {
        var run = Run.of(IdleFault.class).expect(1, 1);
        var message = run.failures().get(0).getMessage();
        assertContains(message, "us-east-1");
        assertContains(message, "affected nothing");
        assertContains(message, "@KeyrumTest(strict = false)");
        assertContains(run.printed(), "IdleFault#lenient:\nkeyrum: ");
    }

    @KeyrumTest(role = "ordres")
    static class MisspelledRole {
        @KeyrumTest(strict = false)
        void lenient(Keyrum k) {}
    }

    /** Catches a test that runs as the root user, because its own annotation hides the role of its class. */
    @Test
    void aMethodKeepsTheRoleOfItsClass() {
        assertContains(Run.of(MisspelledRole.class).expect(0, 1).failures().get(0).getMessage(), "ordres");
    }

    static class MisspelledFault {
        @KeyrumTest
        void expectsAFailure(Keyrum k) {
            assertThrows(Exception.class, () -> k.fault("outage us-east-1 --mode hangin"));
        }
    }

    /** Catches a rejected fault that passes for the application's failure. */
    @Test
    void aRejectedFaultFailsItsTest() {
        Run.of(MisspelledFault.class).expect(0, 1);
    }

    @KeyrumTest
    static class IdleFaultInAFactory {
        @TestFactory
        List<DynamicTest> tests(Keyrum k) {
            return List.of(
                    dynamicTest("idle", () -> k.outage("us-east-1")), dynamicTest("aborted", () -> assumeTrue(false)));
        }
    }

    /** Catches an aborted dynamic test that hides the notices of the others. */
    @Test
    void anIdleFaultFailsItsFactory() {
        assertContains(
                Run.of(IdleFaultInAFactory.class).expect(1, 1).failures().get(0).getMessage(), "affected nothing");
    }

    static class MissingAlias {
        @KeyrumTest(flags = "--seed-file=../../examples/terraform-state/terraform.tfstate")
        void failsOver(Keyrum k) {
            try (var down = k.outage("us-east-1")) {
                assertThrows(KmsException.class, () -> new Kms(k).encrypt("order"));
                new Kms(k.endpoint(), "eu-west-1").encrypt("order");
            } catch (KmsException error) {
                new Kms(k).encrypt("a later call, which is not the cause");
                throw new IllegalStateException("cannot store the order", error);
            }
        }

        @AfterEach
        void deleteTheAlias(Keyrum k) {
            new Kms(k).call("DeleteAlias", Map.of("AliasName", "alias/orders"));
        }
    }

    /** Catches a report that ignores the exception's causes, or that describes the cluster after the clean-up. */
    @Test
    void aMissingAliasIsNamedAsTheCause() {
        var printed = Run.of(MissingAlias.class).expect(0, 1).printed();
        assertContains(printed, "MissingAlias#failsOver:\nkeyrum cause:");
        assertContains(printed, "alias/orders does not exist in eu-west-1");
        assertContains(printed, "It would succeed in us-east-1");
    }

    @KeyrumTest
    static class FailedSetup {
        @BeforeEach
        void describeAKey(Keyrum k) {
            new Kms(k).call("DescribeKey", Map.of("KeyId", "alias/ordres"));
        }

        @Test
        void neverRuns() {}
    }

    @KeyrumTest
    static class FailedCleanup {
        @Test
        void passes() {}

        @AfterEach
        void describeAKey(Keyrum k) {
            new Kms(k).call("DescribeKey", Map.of("KeyId", "alias/ordres"));
        }
    }

    @KeyrumTest
    static class FailedDynamicTest {
        @TestFactory
        List<DynamicTest> describeAKey(Keyrum k) {
            return List.of(dynamicTest("typo", () -> new Kms(k).call("DescribeKey", Map.of("KeyId", "alias/ordres"))));
        }
    }

    static class FailedMayFail {
        @KeyrumTest
        void describeAKey(Keyrum k) {
            k.mayFail(() -> new Kms(k).call("DescribeKey", Map.of("KeyId", "alias/ordres")));
        }
    }

    /**
     * Catches a failure outside a plain test body that gets no report, and a {@code mayFail} that swallows its
     * exception.
     */
    @Test
    void everyFailureGetsItsCause() {
        for (var sample : List.of(
                FailedSetup.class, FailedCleanup.class, FailedDynamicTest.class, FailedMayFail.class)) {
            assertContains(Run.of(sample).expect(0, 1).printed(), "keyrum cause:");
        }
    }

    static class Invariants {
        @KeyrumTest
        void hold(Keyrum k) {
            k.invariant(() -> k.calls(null, null).size() == 1);
            assertThrows(AssertionError.class, () -> k.mayFail(() -> fail("caught")));
            new Kms(k).encrypt("order");
        }

        @KeyrumTest
        void returnsFalse(Keyrum k) {
            k.invariant(() -> k.calls(null, null).isEmpty());
            new Kms(k).encrypt("order");
        }

        @KeyrumTest
        void throwsAfterAnAbortedBody(Keyrum k) {
            k.invariant(() -> assertEquals(1, 2));
            assumeTrue(false);
        }
    }

    /** Catches an invariant that is skipped, that runs too early or whose result is ignored. */
    @Test
    void invariantsRunAfterTheBody() {
        var run = Run.of(Invariants.class).expect(1, 2);
        run.failures().forEach(failure -> assertContains(failure.getMessage(), "the invariant at ReportTest.java:"));
    }

    static class UnknownRole {
        @KeyrumTest(role = "ordres")
        void neverRuns() {}
    }

    static class UnknownFlag {
        @KeyrumTest(flags = "--no-such-flag")
        void neverRuns() {}
    }

    @KeyrumTest
    static class ClusterBeforeAll {
        @BeforeAll
        static void prepare(Keyrum k) {}

        @Test
        void neverRuns() {}
    }

    /** Catches a mistake in the set-up that passes, hangs or loses its reason. */
    @Test
    void aMistakeHasItsReason() {
        assertContains(failureOf(UnknownRole.class), "ordres does not exist");
        assertContains(failureOf(UnknownFlag.class), "--no-such-flag");
        assertContains(failureOf(ClusterBeforeAll.class), "@BeforeEach");
    }

    private static String failureOf(Class<?> sample) {
        return Run.of(sample).expect(0, 1).failures().get(0).getMessage();
    }
}
