package keyrum.junit;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Collectors;

/** Applies the variables with which {@code keyrum env} points AWS clients at a cluster. */
final class ClientVariables {
    private ClientVariables() {}

    /** Changes the environment of a child process, so that it runs as the test's role. */
    static void applyToChild(RunningTest test, ProcessBuilder child) {
        var words = new ArrayList<>(List.of("env"));
        if (test.role != null) {
            words.add("--role=" + test.role);
        }
        if (test.roleSourceArn != null) {
            words.add("--role-source-arn=" + test.roleSourceArn);
        }

        var environment = child.environment();
        var variables = read(test.cluster(), words, environment);
        variables.forEach((name, value) -> environment.compute(name, (key, old) -> value));
    }

    /** Sets the system properties that the AWS SDK prefers to these variables. {@code role} may be null. */
    static void applyToJvm(Cluster cluster, String role) {
        var variables = read(cluster, List.of("env"), System.getenv());
        if (role != null) {
            // The session of `keyrum env --role` would end at the next reset.
            var session = Session.ofRole(cluster, role);
            variables.put("AWS_ACCESS_KEY_ID", session.accessKeyId);
            variables.put("AWS_SECRET_ACCESS_KEY", session.secretAccessKey);
            variables.put("AWS_SESSION_TOKEN", session.sessionToken);
        }

        variables.keySet().removeIf(name -> !name.startsWith("AWS_"));
        variables.forEach((name, value) -> System.getProperties().compute(propertyOf(name), (key, old) -> value));
    }

    /** Returns the changes to an environment. A null value unsets its variable. */
    private static Map<String, String> read(Cluster cluster, List<String> words, Map<String, String> environment) {
        var builder = new ProcessBuilder();
        builder.environment().clear();
        builder.environment().putAll(environment);
        var printed = cluster.command(builder, words.toArray(String[]::new));

        var variables = new HashMap<String, String>();
        for (var entry : printed.entrySet()) {
            variables.put(entry.getKey(), entry.getValue().isJsonNull() ? null : entry.getValue().getAsString());
        }
        return variables;
    }

    /**
     * Returns the SDK's system property for a variable, such as {@code aws.endpointUrlKms} for
     * {@code AWS_ENDPOINT_URL_KMS}.
     */
    private static String propertyOf(String variable) {
        var words = variable.toLowerCase(Locale.ROOT).split("_");
        return "aws." + words[1] + Arrays.stream(words).skip(2)
                .map(word -> Character.toUpperCase(word.charAt(0)) + word.substring(1))
                .collect(Collectors.joining());
    }
}
