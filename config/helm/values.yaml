image:
  # Required. Build it from the Dockerfile.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

store:
  # Required: s3://bucket/prefix?region=..., or an azblob:// or gcs:// URL.
  url: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty for workload identity.
  existingSecret: ""

# The initial password of root; one of these is required. Change it later with ALTER USER.
auth:
  # A Secret with the key `password`.
  existingSecret: ""
  rootPassword: ""

tls:
  # TLS for clients: a Secret with tls.crt and tls.key.
  serverSecret: ""
  # Mutual TLS between nodes: a Secret with tls.crt, tls.key and ca.crt, for *.RELEASE-nodes.NAMESPACE.svc.
  clusterSecret: ""

# Settings of config/eddyline.toml for all roles, e.g. `checkpoint_interval: 5s`. A role's own settings take precedence.
# With a bucket, `disk_cache` defaults to 10GiB: it is in an emptyDir, whose free space all pods of a node share.
settings: {}

# Host names of an ingress or load balancer. The Service's own names are always allowed.
httpHosts: []
clusterDomain: cluster.local

# Every role also takes nodeSelector, tolerations, affinity and podAnnotations.
# memory_limit defaults to half of the container's memory limit.
meta:
  replicas: 3
  storage: 10Gi
  storageClass: ""
  settings: {}
  resources:
    requests: { cpu: 500m, memory: 2Gi }
    limits: { memory: 2Gi }
compute:
  replicas: 2
  settings: {}
  resources:
    requests: { cpu: "2", memory: 8Gi }
    limits: { memory: 8Gi }
compactor:
  replicas: 1
  settings: {}
  resources:
    requests: { cpu: "1", memory: 4Gi }
    limits: { memory: 4Gi }
frontend:
  replicas: 2
  settings: {}
  resources:
    requests: { cpu: "1", memory: 4Gi }
    limits: { memory: 4Gi }

# Time for a compute node to drain.
terminationGracePeriodSeconds: 60

service:
  type: ClusterIP
  annotations: {}

serviceAccount:
  annotations: {}

networkPolicy:
  enabled: true

serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # For scraping the frontends when tls.serverSecret is set: ca, serverName.
  tlsConfig: {}
