package keyrum.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.util.Base64;
import java.util.Map;

/**
 * A KMS client without retries or a signature. Its exceptions have the AWS SDK's form, which {@code SdkTest} checks.
 */
record Kms(URI endpoint, String region) {
    static final class KmsException extends RuntimeException {
        private static final long serialVersionUID = 1;

        KmsException(String message) {
            super(message);
        }
    }

    Kms(Keyrum k) {
        this(k.endpoint(), k.region());
    }

    String encrypt(String text) {
        var plaintext = Base64.getEncoder().encodeToString(text.getBytes(UTF_8));
        var response = call("Encrypt", Map.of("KeyId", "alias/orders", "Plaintext", plaintext));
        return response.get("CiphertextBlob").getAsString();
    }

    String decrypt(String ciphertext) {
        var plaintext = call("Decrypt", Map.of("CiphertextBlob", ciphertext)).get("Plaintext").getAsString();
        return new String(Base64.getDecoder().decode(plaintext), UTF_8);
    }

    JsonObject call(String operation, Map<String, ?> parameters) {
        try {
            var connection = (HttpURLConnection) endpoint.toURL().openConnection(Proxy.NO_PROXY);
            connection.setDoOutput(true);
            connection.setRequestProperty("Content-Type", "application/x-amz-json-1.1");
            connection.setRequestProperty("X-Amz-Target", "TrentService." + operation);
            connection.setRequestProperty("X-Amz-Date", "20270101T000000Z");
            connection.setRequestProperty("Authorization", "AWS4-HMAC-SHA256 Credential=test/20270101/" + region
                    + "/kms/aws4_request, SignedHeaders=host;x-amz-date, Signature=" + "0".repeat(64));
            connection.getOutputStream().write(Cluster.JSON.toJson(parameters).getBytes(UTF_8));

            int status = connection.getResponseCode();
            try (var stream = status == 200 ? connection.getInputStream() : connection.getErrorStream()) {
                var body = new String(stream.readAllBytes(), UTF_8);
                if (status != 200) {
                    throw new KmsException("%s (Service: Kms, Status Code: %d, Request ID: %s)"
                            .formatted(body, status, connection.getHeaderField("x-amzn-RequestId")));
                }
                return Cluster.JSON.fromJson(body, JsonObject.class);
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
