apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
# Update the files of a changed secret sooner than after the default minute.
syncFrequency: 10s
# The kubelet must neither change this machine's settings nor judge it by its free disk space.
protectKernelDefaults: true
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: 1% }
volumePluginDir: /var/lib/kubelet/volumeplugins
