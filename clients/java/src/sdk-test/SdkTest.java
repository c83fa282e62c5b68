package keyrum.junit;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import software.amazon.awssdk.auth.credentials.AwsSessionCredentials;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.core.exception.SdkException;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.kms.KmsClient;
import software.amazon.awssdk.services.kms.model.KmsException;

/**
 * Tests the extension with the AWS SDK for Java. Debian lacks that SDK, so {@code test.sh} compiles this file without
 * Maven.
 */
@KeyrumTest
@SuppressWarnings("try")
class SdkTest {
    private static KmsClient client(Keyrum k, Duration timeout) {
        return KmsClient.builder().endpointOverride(k.endpoint()).region(Region.of(k.region()))
                .credentialsProvider(() -> k.credentials(AwsSessionCredentials::create))
                .overrideConfiguration(override -> override.apiCallTimeout(timeout))
                .build();
    }

    private static Map<String, Object> factsUnder(Keyrum k, String fault, Duration timeout) {
        try (var scope = k.fault(fault); var kms = client(k, timeout)) {
            return ErrorFacts.of(assertThrows(SdkException.class, kms::listKeys), SdkTest.class);
        }
    }

    /** Catches credentials of the root user that the SDK or the cluster rejects, because they have no session token. */
    @KeyrumTest(flags = "--enforce-iam")
    void theRootUserHasCredentials(Keyrum k) {
        client(k, Duration.ofMinutes(1)).createKey();
    }

    /** Catches an exception of the SDK that loses its link to the request, so that a correct test is unclear. */
    @Test
    void anExceptionNamesItsRequest(Keyrum k) {
        var error = assertThrows(
                KmsException.class, () -> client(k, Duration.ofMinutes(1)).describeKey(r -> r.keyId("alias/no")));
        assertEquals(List.of(error.requestId()), ErrorFacts.of(error, SdkTest.class).get("request_ids"));

        assertEquals(false, factsUnder(k, "outage us-east-1", Duration.ofMinutes(1)).get("unanswered"));
        assertEquals(true, factsUnder(k, "outage us-east-1 --mode refused", Duration.ofMinutes(1)).get("unanswered"));
        assertEquals(true, factsUnder(k, "outage us-east-1 --mode hanging", Duration.ofSeconds(3)).get("unanswered"));
    }

    @Nested
    class WithAClientThatOutlivesItsTests {
        private static KmsClient kms;

        @BeforeAll
        static void startTheApplication() {
            Keyrum.configureJvm("orders");
            // Without this property, the client would call AWS.
            assertEquals("127.0.0.1", URI.create(System.getProperty("aws.endpointUrlKms")).getHost());
            kms = KmsClient.create();
        }

        /** Catches a client that loses its role at a reset, and a parallel test whose faults go to another cluster. */
        @RepeatedTest(3)
        void theClientMeetsTheTestsFaults(Keyrum k) {
            kms.encrypt(r -> r.keyId("alias/orders").plaintext(SdkBytes.fromUtf8String("order")));
            assertEquals("AccessDeniedException",
                    assertThrows(KmsException.class, kms::createKey).awsErrorDetails().errorCode());
            try (var down = k.outage("us-east-1")) {
                assertEquals(503, assertThrows(KmsException.class, kms::listKeys).statusCode());
            }
        }

        /** Catches a test that waits for its own cluster, or loses its keys, when the application starts inside it. */
        @Test
        @Timeout(300)
        void anApplicationCanStartInATest(Keyrum k) {
            var key = client(k, Duration.ofMinutes(1)).createKey().keyMetadata().keyId();
            Keyrum.configureJvm("orders");
            client(k, Duration.ofMinutes(1)).describeKey(r -> r.keyId(key));
        }
    }
}
