# Three servers with a gossip key and default deny. Pods reach the API at lictor:8500, and need a token.
# Create the secret and set the image first. See docs/guide/installing.md.
apiVersion: v1
kind: Service
metadata:
  name: lictor-servers
spec:
  # Gives each pod a DNS name. The servers need these names before any of them is ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: lictor }
  ports:
    - { name: server, port: 8300 }
    - { name: gossip-tcp, port: 8301 }
    - { name: gossip-udp, port: 8301, protocol: UDP }
---
apiVersion: v1
kind: Service
metadata:
  name: lictor
spec:
  # Only the agent that has registered a service accepts its TTL updates and its deregistration.
  sessionAffinity: ClientIP
  selector: { app.kubernetes.io/name: lictor }
  ports:
    - { name: http, port: 8500 }
    - { name: dns-tcp, port: 8600 }
    - { name: dns-udp, port: 8600, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lictor
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: lictor }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lictor
spec:
  serviceName: lictor-servers
  replicas: 3
  # No server is ready until all three have started.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: lictor }
  template:
    metadata:
      labels: { app.kubernetes.io/name: lictor }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 100
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: lictor }
      containers:
        - name: lictor
          image: localhost/lictor:latest
          imagePullPolicy: IfNotPresent
          args:
            - agent
            - -server
            - -bootstrap-expect=3
            - -advertise=$(POD_IP)
            # The pod's address may be IPv4 or IPv6. The probe and `kubectl port-forward` use the loopback address.
            - -client=127.0.0.1 $(POD_IP)
            - -ui
            - -hcl=acl { enabled = true, default_policy = "deny" }
            - -retry-join=lictor-0.lictor-servers
            - -retry-join=lictor-1.lictor-servers
            - -retry-join=lictor-2.lictor-servers
            - -retry-interval=5s
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            # Images of 0.6.0 and earlier ignore this variable, and would start a new cluster without encryption.
            - name: LICTOR_ENCRYPT_FILE
              value: /run/secrets/lictor/gossip-key
            # A server does not start if the secret lacks one of these entries.
            - name: LICTOR_ACL_TOKENS_INITIAL_MANAGEMENT_FILE
              value: /run/secrets/lictor/management-token
            - name: LICTOR_ACL_TOKENS_AGENT_FILE
              value: /run/secrets/lictor/agent-token
          ports:
            - { name: http, containerPort: 8500 }
          readinessProbe:
            exec:
              # Succeeds once this server is a caught-up voter, and the server that it replaces has been removed.
              # The probe needs no token.
              command: [lictor, ready]
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /consul/data }
            - { name: config, mountPath: /consul/config }
            - { name: secrets, mountPath: /run/secrets/lictor, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: config, emptyDir: { medium: Memory } }
        # The files belong to root and to `fsGroup`. 288 is the mode 0440.
        - { name: secrets, secret: { secretName: lictor, defaultMode: 288 } }
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
