// A js-libp2p node: gossip on our topics, ping, one request; driven by JSON lines.
// usage: node --import ./polyfill.mjs node.mjs SEED_HEX PORT TOPIC...
import { createInterface } from 'node:readline'
import { createLibp2p } from 'libp2p'
import { tcp } from '@libp2p/tcp'
import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { gossipsub } from '@libp2p/gossipsub'
import { identify } from '@libp2p/identify'
import { ping } from '@libp2p/ping'
import { generateKeyPairFromSeed } from '@libp2p/crypto/keys'
import { multiaddr } from '@multiformats/multiaddr'

const [seed, port, ...topics] = process.argv.slice(2)
const say = value => process.stdout.write(JSON.stringify(value) + '\n')
const node = await createLibp2p({
  privateKey: await generateKeyPairFromSeed('Ed25519', Buffer.from(seed, 'hex')),
  addresses: { listen: [`/ip4/127.0.0.1/tcp/${port}`] },
  transports: [tcp()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  connectionMonitor: { enabled: false },
  services: {
    identify: identify(),
    ping: ping(),
    pubsub: gossipsub({
      emitSelf: false, allowPublishToZeroTopicPeers: true, heartbeatInterval: 1000,
      D: 64, Dlo: 64, Dhi: 128, scoreParams: { IPColocationFactorWeight: 0 }
    })
  }
})
node.services.pubsub.addEventListener('message', ({ detail }) => {
  const data = Buffer.from(detail.data)
  say({ message: data.toString('hex'), topic: detail.topic, from: detail.from.toString() })
})
for (const topic of topics) node.services.pubsub.subscribe(topic)
say({ ready: node.peerId.toString() })

for await (const line of createInterface({ input: process.stdin })) {
  const order = JSON.parse(line)
  try {
    if (order.dial) { await node.dial(multiaddr(order.dial)); say({ dialled: true }) }
    if (order.ping) say({ ping: await node.services.ping.ping(multiaddr(order.ping)) })
    if (order.peers) say({ peers: node.services.pubsub.getSubscribers(topics[0]).length, mesh: node.services.pubsub.getMeshPeers(topics[0]).length })
    if (order.publish) { await node.services.pubsub.publish(order.topic, Buffer.from(order.publish, 'hex')); say({ published: true }) }
  } catch (error) { say({ error: String(error) }) }
}
await node.stop()
process.exit(0)
