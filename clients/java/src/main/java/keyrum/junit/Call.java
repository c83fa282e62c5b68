package keyrum.junit;

import java.util.Map;

/**
 * A recorded KMS request. It contains no secrets, and a component that does not apply is null.
 *
 * @param operation the operation, such as {@code Decrypt}
 * @param region the Region that the request addressed
 * @param key the key ID, ARN or alias, as the request names it
 * @param encryptionContext the request's encryption context
 * @param status the HTTP status of the response
 * @param error the error's name, such as {@code NotFoundException}
 * @param message the error's message
 */
public record Call(
        String operation,
        String region,
        String key,
        Map<String, String> encryptionContext,
        Integer status,
        String error,
        String message) {}
