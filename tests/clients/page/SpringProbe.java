// Runs Probe through Spring's cache annotations.
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.ProxyCachingConfiguration;
import org.springframework.cache.interceptor.*;
import org.springframework.context.annotation.*;

class SpringProbe {
    // This prefix breaks each of memcached's key rules.
    static final String PREFIX = "a b\r\n".repeat(60);

    public interface Users {
        String read(String key, String onMiss);
        String write(String key, String value);
        void evict(String key);
    }

    public static class CachedUsers implements Users {
        @Cacheable(cacheNames = "users", key = "#p0")
        public String read(String key, String onMiss) { return onMiss; }

        @CachePut(cacheNames = "users", key = "#p0")
        public String write(String key, String value) { return value; }

        @CacheEvict("users")
        public void evict(String key) {}
    }

    // CGLIB fails to load in Debian 12's Spring, so configuration classes must run without generated subclasses.
    public static class WithoutCglib extends ConfigurationClassPostProcessor {
        @Override
        public void enhanceConfigurationClasses(ConfigurableListableBeanFactory factory) {
            factory.getBeanDefinition(ProxyCachingConfiguration.class.getName()).setBeanClassName(Subclass.class.getName());
        }
    }

    // Spring 4 passes the attributes of @EnableCaching only to a subclass.
    public static class Subclass extends ProxyCachingConfiguration {}

    public static void main(String[] arguments) throws Exception {
        var context = new AnnotationConfigApplicationContext();
        context.getBeanDefinition(AnnotationConfigUtils.CONFIGURATION_ANNOTATION_PROCESSOR_BEAN_NAME)
            .setBeanClassName(WithoutCglib.class.getName());
        context.register(CachingConfig.class, CachedUsers.class);
        context.refresh();
        // A generated subclass would connect these two beans.
        context.getBean(BeanFactoryCacheOperationSourceAdvisor.class).setAdvice(context.getBean(CacheInterceptor.class));
        Users users = context.getBean(Users.class);
        Probe.expect(true, () -> users.read(Probe.KEY, null) == null && users.read(Probe.KEY, "miss") == null);
        Probe.expect("miss", () -> {
            users.evict(Probe.KEY);
            return users.read(Probe.KEY, "miss");
        });
        Probe.probe(key -> users.read(PREFIX + key, "miss"), (key, value) -> users.write(PREFIX + key, value) != null);
    }
}
