package keyrum.junit;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.opentest4j.AssertionFailedError;
import org.opentest4j.MultipleFailuresError;

/** Reads the facts of the test protocol's {@code error} request from an exception, without linking to an AWS SDK. */
final class ErrorFacts {
    /** How versions 1 and 2 of the AWS SDK name a request in an exception's message. */
    private static final Pattern REQUEST_ID = Pattern.compile("Request ID: (?!null)([\\w-]+)");
    /** How {@code assertThrows} and {@code assertDoesNotThrow} reject an exception, which is then their cause. */
    private static final Pattern REJECTION = Pattern.compile("(^|==> )Unexpected exception (type )?thrown");
    private static final List<String> SDK_TIMEOUTS =
            List.of("ApiCallTimeoutException", "ApiCallAttemptTimeoutException", "ClientExecutionTimeoutException");
    private static final int MESSAGE_LENGTH_MAX = 4000;
    /** Causes can form a cycle. */
    private static final int CHAIN_LENGTH_MAX = 64;

    private ErrorFacts() {}

    /**
     * Returns the separate failures in an exception: the members of an {@code assertAll}, and suppressed assertions.
     */
    static List<Throwable> members(Throwable error) {
        var members = new ArrayList<Throwable>();
        if (error instanceof MultipleFailuresError group && group.hasFailures()) {
            group.getFailures().forEach(member -> members.addAll(members(member)));
        } else {
            members.add(error);
            Arrays.stream(error.getSuppressed()).filter(AssertionError.class::isInstance).forEach(members::add);
        }
        return members;
    }

    /** Returns the facts about an exception. Its location is the innermost statement of {@code testClass}. */
    static Map<String, Object> of(Throwable error, Class<?> testClass) {
        var chain = chain(error);
        var requestIds = chain.stream()
                .flatMap(link -> REQUEST_ID.matcher(String.valueOf(link.getMessage())).results())
                .map(match -> match.group(1));
        var message = error.toString();

        var facts = new HashMap<String, Object>();
        facts.put("request_ids", requestIds.distinct().toList());
        facts.put("unanswered", chain.stream().anyMatch(ErrorFacts::isUnanswered));
        facts.put("message", message.substring(0, Math.min(message.length(), MESSAGE_LENGTH_MAX)));
        if (error instanceof AssertionFailedError failed && failed.isActualDefined() && failed.isExpectedDefined()) {
            facts.put("compared",
                    Arrays.asList(plain(failed.getActual().getValue()), plain(failed.getExpected().getValue())));
        }
        Arrays.stream(error.getStackTrace())
                .filter(frame -> frame.getClassName().equals(testClass.getName()))
                .findFirst()
                .ifPresent(frame -> facts.put("location", frame.getFileName() + ":" + frame.getLineNumber()));
        return facts;
    }

    /**
     * Returns an exception and its causes, or nothing if one of them is an assertion. An assertion may have found harm,
     * and a wrapper such as {@code ExecutionException} repeats its text.
     */
    private static List<Throwable> chain(Throwable error) {
        var chain = new ArrayList<Throwable>();
        for (var link = error; link != null && chain.size() < CHAIN_LENGTH_MAX; link = link.getCause()) {
            boolean isRejection =
                    link.getCause() != null && REJECTION.matcher(String.valueOf(link.getMessage())).find();
            if (link instanceof AssertionError && !isRejection) {
                return List.of();
            }
            chain.add(link);
        }
        chain.removeIf(AssertionError.class::isInstance);
        return chain;
    }

    private static boolean isUnanswered(Throwable error) {
        var name = error.getClass().getSimpleName();
        return SDK_TIMEOUTS.contains(name) || name.equals("SdkClientException") && hasIoCause(error);
    }

    private static boolean hasIoCause(Throwable error) {
        return chain(error).stream().anyMatch(IOException.class::isInstance);
    }

    private static Object plain(Object operand) {
        return operand instanceof String || operand instanceof Integer || operand instanceof Long ? operand : null;
    }
}
