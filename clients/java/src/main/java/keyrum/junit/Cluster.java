package keyrum.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.FieldNamingPolicy;
import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import java.io.IOException;
import java.lang.ProcessBuilder.Redirect;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;

/** A running cluster, which this JVM has started or the explorer has provided, and the client of its control API. */
final class Cluster {
    static final Gson JSON =
            new GsonBuilder().setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES).create();

    /** The limit for a start or a request. A clock advance over many rotations is the slowest. */
    private static final Duration TIMEOUT = Duration.ofMinutes(5);

    final String endpoint;
    final List<String> flags;
    /** Whether the explorer's cluster has seed files. */
    final boolean isSeeded;
    /** Null for the explorer's cluster. It holds the pipe that keeps the cluster running. */
    private final Binary binary;

    private Cluster(Path readyFile, List<String> flags, Binary binary) throws IOException {
        var ready = JSON.fromJson(Files.readString(readyFile), JsonObject.class);
        this.endpoint = ready.get("endpoint").getAsString();
        this.isSeeded = ready.has("seeded") && ready.get("seeded").getAsBoolean();
        this.flags = flags;
        this.binary = binary;
    }

    /** Returns the explorer's cluster. */
    static Cluster attach(String readyFile) {
        try {
            return new Cluster(Path.of(readyFile), List.of(), null);
        } catch (IOException error) {
            throw new KeyrumError("cannot read " + readyFile
                    + ". Outside the explorer, unset KEYRUM_EXPLORE_READY_FILE", error);
        }
    }

    /** Starts a cluster. It stops when its standard input closes, so it cannot outlive this JVM. */
    static Cluster start(List<String> flags) {
        var readyFile = Path.of(System.getProperty("java.io.tmpdir"), "keyrum-" + UUID.randomUUID() + ".json");
        var arguments = new ArrayList<>(
                List.of("dev", "--port=0", "--ephemeral", "--until-stdin-closes", "--ready-file=" + readyFile));
        arguments.addAll(flags);
        var builder = new ProcessBuilder().redirectOutput(Redirect.DISCARD);
        builder.environment().putIfAbsent("KEYRUM_NODES", "1");
        // Each test names its own role.
        builder.environment().keySet().removeAll(List.of("KEYRUM_ROLE", "KEYRUM_ROLE_SOURCE_ARN"));

        try {
            var binary = Binary.start(builder, arguments);
            try {
                awaitReadyFile(binary, readyFile);
                return new Cluster(readyFile, flags, binary);
            } catch (IOException | InterruptedException | RuntimeException | KeyrumError error) {
                binary.process().destroy();
                throw error;
            }
        } catch (IOException error) {
            throw new KeyrumError("cannot use the temporary directory. Check java.io.tmpdir: " + error, error);
        } catch (InterruptedException error) {
            throw interrupted(error);
        }
    }

    private static void awaitReadyFile(Binary binary, Path readyFile) throws InterruptedException {
        long deadline = System.nanoTime() + TIMEOUT.toNanos();
        while (!Files.exists(readyFile)) {
            if (!binary.process().isAlive() || System.nanoTime() - deadline > 0) {
                throw new KeyrumError("the Keyrum cluster failed to start:\n" + binary.readLog());
            }
            Thread.sleep(10);
        }
    }

    static KeyrumError interrupted(InterruptedException error) {
        Thread.currentThread().interrupt();
        return new KeyrumError("interrupted while waiting for Keyrum. Raise the test's timeout", error);
    }

    boolean isExplored() {
        return binary == null;
    }

    /** Stops the cluster, unless it is the explorer's. */
    void stop() {
        if (!isExplored()) {
            binary.process().destroy();
        }
    }

    JsonObject post(String route, Map<String, ?> body) {
        return send("POST", route, body);
    }

    /** Sends a request to the control API, prints the response's warning, and returns the response. */
    JsonObject send(String method, String route, Map<String, ?> body) {
        try {
            // Unlike HttpClient, this class works on a thread that a timeout has interrupted, and loads no TLS.
            var url = URI.create(endpoint + "/_keyrum/" + route).toURL();
            var connection = (HttpURLConnection) url.openConnection(Proxy.NO_PROXY);
            connection.setRequestMethod(method);
            connection.setReadTimeout((int) TIMEOUT.toMillis());
            if (body != null) {
                connection.setDoOutput(true);
                connection.setRequestProperty("Content-Type", "application/json");
                connection.getOutputStream().write(JSON.toJson(body).getBytes(UTF_8));
            }

            int status = connection.getResponseCode();
            JsonObject response;
            try (var stream = status < 400 ? connection.getInputStream() : connection.getErrorStream()) {
                var text = stream == null ? "" : new String(stream.readAllBytes(), UTF_8);
                response = JSON.fromJson(text, JsonObject.class);
            }
            if (response == null) {
                throw new IOException("status " + status + " without a body");
            }

            boolean wasAlreadyCleared = status == 404 && method.equals("DELETE");
            if (status >= 400 && !wasAlreadyCleared) {
                throw new KeyrumError(response.get("error").getAsString());
            }
            return warn(response);
        } catch (IOException | JsonParseException error) {
            throw new KeyrumError(method + " " + endpoint + "/_keyrum/" + route + " failed: " + error
                    + ". Check that the cluster runs, and has this package's version.\n"
                    + (isExplored() ? "" : binary.readLog()), error);
        }
    }

    /**
     * Runs a {@code keyrum} command against this cluster, in the environment of {@code builder}, and returns its
     * result.
     */
    JsonObject command(ProcessBuilder builder, String... words) {
        var arguments = new ArrayList<>(List.of(words));
        arguments.addAll(List.of("--json", "--endpoint", endpoint));
        try {
            var command = Binary.start(builder, arguments);
            try (var log = command.log()) {
                command.process().getOutputStream().close();
                var output = new String(command.process().getInputStream().readAllBytes(), UTF_8);
                int status = command.process().onExit().join().exitValue();
                var messages = new String(log.readAllBytes(), UTF_8);
                if (status != 0) {
                    throw new KeyrumError(messages.strip());
                }
                messages.lines().filter(line -> line.startsWith("warning: ")).forEach(System.err::println);
                return warn(JSON.fromJson(output, JsonObject.class));
            }
        } catch (IOException error) {
            throw new KeyrumError("cannot run `keyrum " + words[0] + "`. Check java.io.tmpdir: " + error, error);
        }
    }

    private static JsonObject warn(JsonObject response) {
        if (response.get("warning") != null && !response.get("warning").isJsonNull()) {
            System.err.println("keyrum: " + response.get("warning").getAsString());
        }
        return response;
    }
}
