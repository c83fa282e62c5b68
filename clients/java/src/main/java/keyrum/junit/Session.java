package keyrum.junit;

import com.google.gson.JsonObject;
import java.net.URI;

/** The endpoint and credentials with which an AWS client acts as one identity. Both stay valid across resets. */
public final class Session {
    /** Creates an SDK's credentials, as {@code AwsSessionCredentials::create} does. */
    @FunctionalInterface
    public interface CredentialsFactory<T> {
        /** Returns the credentials. The root user's session token is empty. */
        T create(String accessKeyId, String secretAccessKey, String sessionToken);
    }

    private final URI endpoint;
    final String accessKeyId;
    final String secretAccessKey;
    final String sessionToken;

    private Session(String endpoint, String accessKeyId, String secretAccessKey, String sessionToken) {
        this.endpoint = URI.create(endpoint);
        this.accessKeyId = accessKeyId;
        this.secretAccessKey = secretAccessKey;
        this.sessionToken = sessionToken;
    }

    /** Returns the session in the response to {@code begin}. */
    static Session ofTest(JsonObject begun) {
        var credentials = begun.getAsJsonObject("credentials");
        var token = credentials.get("session_token");
        return new Session(
                begun.get("endpoint").getAsString(),
                credentials.get("access_key_id").getAsString(),
                credentials.get("secret_access_key").getAsString(),
                // The AWS SDK rejects a null token.
                token.isJsonNull() ? "" : token.getAsString());
    }

    /** Creates a session of a role. */
    static Session ofRole(Cluster cluster, String role) {
        var created = cluster.command(new ProcessBuilder(), "identity", "create-session", role, "--survive-reset");
        var credentials = created.getAsJsonObject("Credentials");
        return new Session(
                cluster.endpoint + created.get("EndpointPath").getAsString(),
                credentials.get("AccessKeyId").getAsString(),
                credentials.get("SecretAccessKey").getAsString(),
                credentials.get("SessionToken").getAsString());
    }

    /** Returns the URL for all Regions. Even made-up access keys act as the session's role there. */
    public URI endpoint() {
        return endpoint;
    }

    /** Returns the credentials in an SDK's type, as in {@code credentials(AwsSessionCredentials::create)}. */
    public <T> T credentials(CredentialsFactory<T> factory) {
        return factory.create(accessKeyId, secretAccessKey, sessionToken);
    }
}
