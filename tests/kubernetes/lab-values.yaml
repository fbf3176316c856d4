# Fits a chart onto two CPUs.
image: {repository: localhost/pontoon}
nodes: {shareMachines: true, resources: {requests: {cpu: 80m, memory: 100Mi}}}
proxies: {resources: {requests: {cpu: 50m, memory: 50Mi}}}
jobs: {resources: {requests: {cpu: 30m}}}
backup: {resources: {requests: {cpu: 30m}}}
restore: {resources: {requests: {cpu: 30m, memory: 100Mi}}}
