# A broker for a network: TLS on 8883, WebSocket over TLS on 8884, users in a file, rules in a file.
# docs/operating/security.md explains each part. Paths are relative to where flagstone is started.

listeners:
  local:                        # for programs on this machine
    type: unix
    path: /run/flagstone/mqtt.sock
  tls:
    type: tls
    host: 0.0.0.0
    port: 8883
    tls: {cert: tls/server.crt, key: tls/server.key}
  web:
    type: wss
    host: 0.0.0.0
    port: 8884
    tls: {cert: tls/server.crt, key: tls/server.key}
    origins: [https://app.example.org]

authentication:
  chain: [password_file]
  passwordFile: users.txt

authorization:
  sources: [rule_file]
  ruleFile: rules.acl

mqtt:
  keepAliveMax: 30m             # told to MQTT 5 clients that ask for more, or for none

protection:
  connectRatePerAddress: 20     # new connections of one address in a second
  connectionsPerAddress: 1000

devices:
  small:
    clientIds: ["esp-*"]        # MQTT 3.1.1 devices with two kilobytes of memory
    packetMax: 2KiB
    messageRate: 20
