<?xml version="1.0" encoding="UTF-8"?>
<!-- This POM builds nothing. It pins the Solr version for tests/long/applications/run zookeeper, and the Jetty that Solr ships. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>caucus</groupId>
  <artifactId>solr</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.solr</groupId>
      <artifactId>solr-core</artifactId>
      <version>9.10.1</version>
    </dependency>
    <dependency>
      <groupId>org.eclipse.jetty</groupId>
      <artifactId>jetty-servlet</artifactId>
      <version>10.0.26</version>
    </dependency>
    <!-- Maven would otherwise select Jetty 9, through Jersey. -->
    <dependency>
      <groupId>org.eclipse.jetty</groupId>
      <artifactId>jetty-server</artifactId>
      <version>10.0.26</version>
    </dependency>
  </dependencies>
</project>
