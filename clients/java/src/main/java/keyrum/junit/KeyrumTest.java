package keyrum.junit;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Marks a test that gets a private Keyrum cluster, with the keys and roles of the nearest {@code keyrum.toml}. The test
 * and its {@code @BeforeEach} and {@code @AfterEach} methods can take a {@link Keyrum} parameter.
 *
 * <p>On a method, this annotation replaces {@code @Test}. On a class, it applies to all tests, including parameterized,
 * repeated and nested ones. A role or flags that the nearest annotation omits come from the classes around it.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.METHOD, ElementType.TYPE})
@Test
@ExtendWith(KeyrumExtension.class)
public @interface KeyrumTest {
    /**
     * The IAM role that the application runs as, by name or ARN. The default is {@code KEYRUM_ROLE}, or else the root
     * user.
     */
    String role() default "";

    /** The {@code aws:SourceArn} for the role's trust policy. The default is {@code KEYRUM_ROLE_SOURCE_ARN}. */
    String roleSourceArn() default "";

    /** Further arguments of {@code keyrum dev}, such as {@code "--nodes=3"}. The explorer ignores them. */
    String[] flags() default {};

    /** Whether a fault that affects nothing fails the test. {@code KEYRUM_STRICT=0} turns that off for all tests. */
    boolean strict() default true;
}
