<!-- Standard output is for the reports. -->
<configuration>
  <appender name="stderr" class="ch.qos.logback.core.ConsoleAppender">
    <target>System.err</target>
    <encoder><pattern>%d{HH:mm:ss} %level %logger{0}: %msg%n%ex{2}</pattern></encoder>
  </appender>
  <logger name="org.redisson.connection.ClusterConnectionManager" level="INFO"/>
  <logger name="org.redisson.pubsub" level="INFO"/>
  <root level="WARN"><appender-ref ref="stderr"/></root>
</configuration>
