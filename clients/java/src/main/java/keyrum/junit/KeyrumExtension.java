package keyrum.junit;

import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.AfterTestExecutionCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.BeforeTestExecutionCallback;
import org.junit.jupiter.api.extension.DynamicTestInvocationContext;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ExtensionContext.Namespace;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.LifecycleMethodExecutionExceptionHandler;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolutionException;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;
import org.opentest4j.TestAbortedException;

/** Passes JUnit's events to a {@link RunningTest}. The dynamic tests of a factory count as one test. */
final class KeyrumExtension implements BeforeEachCallback, BeforeTestExecutionCallback, AfterTestExecutionCallback,
        AfterEachCallback, LifecycleMethodExecutionExceptionHandler, InvocationInterceptor, ParameterResolver {
    private static final Namespace NAMESPACE = Namespace.create(KeyrumExtension.class);

    @Override
    public void beforeEach(ExtensionContext context) {
        var testClass = context.getRequiredTestMethod().getDeclaringClass();
        var test = new RunningTest(name(context), testClass, annotations(context));
        context.getStore(NAMESPACE).put(RunningTest.class, test);
    }

    @Override
    public void handleBeforeEachMethodExecutionException(ExtensionContext context, Throwable error) throws Throwable {
        test(context).ifPresent(test -> test.reportFailure(error, false));
        throw error;
    }

    @Override
    public void beforeTestExecution(ExtensionContext context) {
        test(context).ifPresent(RunningTest::startBody);
    }

    @Override
    public void interceptDynamicTest(
            Invocation<Void> invocation, DynamicTestInvocationContext dynamic, ExtensionContext context)
            throws Throwable {
        try {
            invocation.proceed();
        } catch (TestAbortedException aborted) {
            // The factory's other tests still count.
            throw aborted;
        } catch (Throwable error) {
            test(context).ifPresent(test -> test.reportFailure(error, false));
            throw error;
        }
    }

    @Override
    public void afterTestExecution(ExtensionContext context) {
        test(context).ifPresent(test -> {
            context.getExecutionException().ifPresent(error -> test.reportFailure(error, false));
            test.endBody();
        });
    }

    @Override
    public void handleAfterEachMethodExecutionException(ExtensionContext context, Throwable error) throws Throwable {
        test(context).ifPresent(test -> test.reportFailure(error, true));
        throw error;
    }

    @Override
    public void afterEach(ExtensionContext context) {
        test(context).ifPresent(RunningTest::end);
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Keyrum.class;
    }

    @Override
    public Keyrum resolveParameter(ParameterContext parameter, ExtensionContext context) {
        return new Keyrum(test(context).orElseThrow(() -> new ParameterResolutionException(
                "a cluster belongs to one test. Move the Keyrum parameter to the test, or to a @BeforeEach method")));
    }

    private static Optional<RunningTest> test(ExtensionContext context) {
        return Optional.ofNullable(context.getStore(NAMESPACE).get(RunningTest.class, RunningTest.class));
    }

    /** Returns the annotations of a test and of the classes around it, nearest first. */
    private static List<KeyrumTest> annotations(ExtensionContext context) {
        return Stream.iterate(context, Objects::nonNull, inner -> inner.getParent().orElse(null))
                .flatMap(each -> AnnotationSupport.findAnnotation(each.getElement(), KeyrumTest.class).stream())
                .toList();
    }

    /**
     * Returns a name that is the same in each run, unlike a display name with arguments: {@code CLASS#METHOD[NUMBER]}.
     */
    private static String name(ExtensionContext context) {
        var id = context.getUniqueId();
        int invocation = id.lastIndexOf("/[test-template-invocation:#");
        var suffix = invocation < 0 ? "" : "[" + id.substring(id.lastIndexOf('#') + 1);
        return context.getRequiredTestClass().getName() + "#" + context.getRequiredTestMethod().getName() + suffix;
    }
}
