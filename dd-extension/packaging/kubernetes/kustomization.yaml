# `kubectl apply -k` of this folder starts three nodes: docs/deploying.md has the steps.
resources:
  - service.yaml
  - nodes.yaml
  - disruption.yaml
images:
  - name: dd-node
    newName: dd-node
    newTag: 0.2.0
# Made by `dd-node certs`. Other files make another secret, for which the nodes are restarted one after the other.
secretGenerator:
  - name: dd-node-certs
    files:
      - certs/ca.pem
      - certs/dd-node-0.pem
      - certs/dd-node-0.key
      - certs/dd-node-1.pem
      - certs/dd-node-1.key
      - certs/dd-node-2.pem
      - certs/dd-node-2.key
