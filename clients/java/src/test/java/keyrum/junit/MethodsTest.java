package keyrum.junit;

import static keyrum.junit.Run.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import keyrum.junit.Kms.KmsException;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;

/** Tests the methods of {@link Keyrum} as a user calls them. */
@KeyrumTest
@SuppressWarnings("try")
class MethodsTest {
    /** Catches a cluster that keeps the keys, faults or calls of the previous test. */
    @RepeatedTest(2)
    void eachTestStartsWithTheProjectsKeys(Keyrum k) {
        assertEquals(List.of(), k.calls(null, null));
        var kms = new Kms(k);
        assertEquals(1, kms.call("ListKeys", Map.of()).getAsJsonArray("Keys").size());
        kms.call("DescribeKey", Map.of("KeyId", k.arn("aws_kms_key.orders")));

        kms.call("CreateKey", Map.of());
        k.outage("us-east-1");
        assertThrows(KmsException.class, () -> kms.encrypt("order"));
    }

    /** Catches a further session that runs as the root user. */
    @Test
    void aSessionHasItsRolesRights(Keyrum k) {
        var kms = new Kms(k.session("orders").endpoint(), k.region());
        kms.encrypt("order");
        assertContains(
                assertThrows(KmsException.class, () -> kms.call("CreateKey", Map.of())).getMessage(), "AccessDenied");
        assertContains(
                assertThrows(KeyrumError.class, () -> k.session("ordres")).getMessage(), "ordres does not exist");
    }

    /** Catches a scope that clears no fault or all faults, or that fails for a fault which has already ended. */
    @Test
    void aScopeClearsOnlyItsFault(Keyrum k) {
        var kms = new Kms(k);
        try (var throttle = k.fault("answer ThrottlingException Decrypt")) {
            try (var down = k.outage("us-east-1")) {
                assertThrows(KmsException.class, () -> kms.encrypt("order"));
            }
            var ciphertext = kms.encrypt("order");
            assertThrows(KmsException.class, () -> kms.decrypt(ciphertext));
            k.fault("heal");
        }

        assertEquals(List.of(503, 200), k.calls("Encrypt", "us-east-1").stream().map(Call::status).toList());
        assertEquals("ThrottlingException", k.calls("Decrypt", null).get(0).error());
        assertEquals(List.of(), k.calls(null, "eu-west-1"));
    }

    /** Catches ignored flags, and a scope that leaves its node down, after which a second loss would end the quorum. */
    @KeyrumTest(flags = "--nodes=3")
    void aScopeBringsBackItsNode(Keyrum k) {
        k.fault("kill us-east-1/1").close();
        k.fault("pause us-east-1/2").close();
        try (var killed = k.fault("kill us-east-1/3")) {
            k.settle();
            new Kms(k).call("CreateKey", Map.of());
        }
    }

    /** Catches a {@code settle} that does not wait for a replica, and an advance in the wrong unit. */
    @Test
    void settleAndAdvanceCompletePendingWork(Keyrum k) {
        var kms = new Kms(k);
        var created = kms.call("CreateKey", Map.of("MultiRegion", true));
        var key = created.getAsJsonObject("KeyMetadata").get("KeyId").getAsString();
        kms.call("ReplicateKey", Map.of("KeyId", key, "ReplicaRegion", "eu-west-1"));
        k.settle();

        var west = new Kms(k.endpoint(), "eu-west-1");
        var replica = Map.of("KeyId", key);
        assertContains(west.call("DescribeKey", replica).toString(), "\"KeyState\":\"Enabled\"");

        west.call("ScheduleKeyDeletion", replica);
        k.advance(Duration.ofDays(29));
        assertContains(west.call("DescribeKey", replica).toString(), "PendingDeletion");
        k.advance(Duration.ofDays(2));
        assertThrows(KmsException.class, () -> west.call("DescribeKey", replica));
    }

    /** Catches a mistake whose reason is lost. */
    @Test
    void aRejectedRequestHasTheClustersReason(Keyrum k) {
        assertContains(assertThrows(KeyrumError.class, () -> k.calls("Decript", null)).getMessage(), "Decript");
        assertContains(assertThrows(KeyrumError.class, () -> k.fault("outgae us-east-1")).getMessage(), "outgae");
    }

    @Nested
    @KeyrumTest(role = "orders")
    class AsARole {
        /** Catches an outer annotation that wins, and a test that runs as the root user. */
        @Test
        void theNearestAnnotationCounts(Keyrum k) {
            new Kms(k).encrypt("order");
            assertThrows(KmsException.class, () -> new Kms(k).call("CreateKey", Map.of()));
        }

        /** Catches a child that would call AWS, run as the root user or control another cluster. */
        @Test
        void aChildGetsTheClusterAndTheRole(Keyrum k) {
            var child = new ProcessBuilder();
            child.environment().put("KEYRUM_DATA", "another-cluster");
            var variables = k.configure(child).environment();

            assertContains(k.endpoint().toString(), variables.get("AWS_ENDPOINT_URL_KMS"));
            assertContains(variables.get("AWS_ACCESS_KEY_ID"), "ASIA");
            assertFalse(variables.containsKey("KEYRUM_DATA"));
        }
    }
}
