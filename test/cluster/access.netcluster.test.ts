import { Socket } from 'node:dgram'
import sinon from 'sinon'
import t from 'tap'
import { Telepathine } from '../../lib/index.js'
import { localAddresses } from '../../lib/net/address/local-addresses.js'
import { checkConfig } from '../../lib/netcluster/config.js'
import { BeaconCodec } from '../../lib/netcluster/server/beacon.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { serve } from '../netcluster/fixtures/channels.js'

const network = 'a-network-key-of-some-length'
const openPort = { code: 'ERR_OPTION', message: /requires a network key.*connecttonet to false.*telepathine keygen/ }
const localRules = { propagatetochannels: '.*', propagatetonet: false }
const sample = { connecttonet: true, channels: { control: {}, A: localRules, B: localRules } }

t.test('a server that might send to or receive from other machines requires a key or insecure', async (t) => {
  const configs = [
    { channels: { control: {}, A: { propagatetonet: true } } },
    { channels: { control: {}, A: localRules, B: {} } },
    { ...sample, seeds: ['192.0.2.1:9000'] },
    { ...sample, listen: '192.0.2.1:9000' },
  ]
  for (const config of configs) {
    t.throws(() => checkConfig(config), openPort)
    for (const more of [{ network }, { insecure: true }, { listen: '127.0.0.1:0' }])
      t.match(checkConfig({ ...config, ...more }), { connecttonet: true })
    t.match(checkConfig({ ...config, connecttonet: false }), { connecttonet: false })
  }
})

t.test("the original's sample configuration starts without a key, and stays off the network", async (t) => {
  const warnings = await captureWarnings(async () => {
    const server = await serve(t, {}, sample)
    t.equal(server.address, undefined)
    await t.rejects(
      server.reload({ ...server.config, channels: { control: {}, A: { propagatetonet: true } } }),
      openPort,
    )
    t.strictSame(server.config.channels, sample.channels)
  })
  t.match(warnings, [/receives no messages from other machines/])
})

t.test('a server on loopback ignores other machines that announce themselves, even if insecure', async (t) => {
  const addPeer = sinon.stub(Telepathine.prototype, 'addPeer')
  const addMembership = sinon.stub(Socket.prototype, 'addMembership')
  const ownAddresses = sinon.stub(localAddresses, 'all').returns(['192.0.2.2'])
  t.teardown(() => [addPeer, addMembership, ownAddresses].forEach((stub) => stub.restore()))
  for (const insecure of [false, true]) {
    await serve(t, {}, { connecttonet: true, listen: '127.0.0.1:0', cluster: `beacons ${insecure}`, insecure })
    addPeer.resetHistory()
    for (const address of ['192.0.2.1', '192.0.2.2', '127.0.0.1']) {
      const beacon = new BeaconCodec(undefined).encode({ cluster: `beacons ${insecure}`, port: 9, session: address })
      addMembership.lastCall.thisValue.emit('message', beacon, { address })
    }
    t.strictSame(addPeer.args.flat(), ['192.0.2.2:9', '127.0.0.1:9'])
  }
})
