import { once } from 'node:events'
import { createServer } from 'node:http'
import { createServer as createSecure } from 'node:https'
import { createServer as createTCP } from 'node:net'
import { inspect } from 'node:util'
import t from 'tap'
import { defaultConfig } from '../../lib/gossip/config.js'
import { Certificates } from '../../lib/net/auth/certificates.js'
import { Keyring } from '../../lib/net/auth/keyring.js'
import { encryptionOverheadBytes } from '../../lib/net/auth/seal.js'
import { checkOptions } from '../../lib/peer/option-checks.js'
import type { TelepathineOptions } from '../../lib/peer/options.js'
import { stampBytes } from '../../lib/peer/hybrid-logical-clock.js'
import { decodeValue } from '../../lib/common/codec/values.js'
import { withoutInterfaces } from '../fixtures/machine.js'
import { certificatesOf } from '../fixtures/tls.js'
import { captureWarnings } from '../fixtures/warnings.js'

const network = 'a key of 16 characters'
const nothing = (): void => undefined
/** A custom transport, which doesn't support `network` or `tls`. */
const someTransport = { open: nothing, sendDatagram: nothing, sendFrame: nothing, close: nothing }

t.test('without options, the peer uses the protocol defaults on loopback, and its settings are frozen', async (t) => {
  const settings = checkOptions()
  t.strictSame({ ...settings.gossip }, { ...defaultConfig, maxValueBytes: defaultConfig.maxValueBytes + stampBytes })
  t.match(settings, { address: '127.0.0.1', bind: '127.0.0.1', addressMap: {}, emitValueOnHeartBeat: false })
  t.throws(() => Object.assign(settings, { address: 'x' }), TypeError, 'frozen')
  t.throws(() => Object.assign(settings.gossip, { udp: false }), TypeError, 'frozen')
})

t.test('options are passed through to the gossip configuration', async (t) => {
  const { gossip } = checkOptions({
    cluster: 'blue',
    udp: false,
    gossipIntervalMS: 100,
    heartbeatIntervalMS: 200,
    phi: 5,
    forgetAfterMS: 5_000,
    metadata: { role: 'x' },
    maxKeyBytes: 64,
    maxValueBytes: 1_000,
    maxPeers: 7,
    maxStateBytes: 1 << 20,
    maxEventBytes: 1 << 21,
  })
  t.match(gossip, {
    cluster: 'blue',
    udp: false,
    gossipIntervalMs: 100,
    heartbeatIntervalMs: 200,
    phiThreshold: 5,
    forgetAfterMs: 5_000,
    maxKeyBytes: 64,
    maxValueBytes: 1_000 + stampBytes,
    maxPeers: 7,
    maxStateBytes: 1 << 20,
    maxEventBytes: 1 << 21,
  })
  t.strictSame(decodeValue(gossip.metadata), { role: 'x' })
})

t.test("the failure detector's defaults scale with the heartbeat interval", async (t) => {
  t.match(checkOptions({ heartbeatIntervalMS: 1_000 }).gossip, {
    acceptablePauseMs: 1_500,
    minDeviationMs: 250,
    minSuspicionMs: 800,
    maxSuspicionMs: 5_000,
  })
  t.match(checkOptions({ phi: { threshold: 9, acceptablePauseMS: 10, minDeviationMS: 20 } }).gossip, {
    phiThreshold: 9,
    acceptablePauseMs: 10,
    minDeviationMs: 20,
  })
})

t.test('individual options override a preset', async (t) => {
  const wan = checkOptions({ preset: 'wan', heartbeatIntervalMS: 2_000 }).gossip
  t.match(wan, { gossipIntervalMs: 2_000, heartbeatIntervalMs: 2_000, acceptablePauseMs: 3_000 })
  t.match(checkOptions({ preset: 'local' }).gossip, { heartbeatIntervalMs: 250 })
  t.strictSame(checkOptions({ preset: 'lan' }), checkOptions({}))
})

t.test('the maximum frame size is always large enough for the largest key and value', async (t) => {
  const large = checkOptions({ maxValueBytes: 100 << 20 }).gossip
  t.ok(large.maxFrameBytes > large.maxValueBytes + large.maxKeyBytes)
  const small = checkOptions({ maxFrameBytes: 1 << 20 }).gossip
  t.ok(small.maxFrameBytes > small.maxValueBytes + small.maxKeyBytes)
  t.throws(() => checkOptions({ maxFrameBytes: 1 << 20, maxValueBytes: 1 << 20 }), {
    code: 'ERR_OPTION',
    message: /maxValueBytes must be an integer from 16 to .*, got 1048576/,
  })
})

t.test('an unknown option throws an error that suggests the closest known option', async (t) => {
  const wrong: [object, RegExp][] = [
    [{ gossipInterval: 1 }, /unknown option gossipInterval: the nearest known is gossipIntervalMS/],
    [{ heartbeatInterval: 1 }, /the nearest known is heartbeatIntervalMS/],
    [{ phi: { treshold: 1 } }, /unknown option phi\.treshold: the nearest known is phi\.threshold/],
  ]
  for (const [options, message] of wrong) t.throws(() => checkOptions(options), { code: 'ERR_OPTION', message })
})

t.test('an invalid option throws an error that gives its name, the allowed values and the actual value', async (t) => {
  const wrong: [unknown, RegExp][] = [
    [{ gossipIntervalMS: 0 }, /gossipIntervalMS must be a number from 20 to 600000.*, got 0/],
    [{ heartbeatIntervalMS: '500' }, /heartbeatIntervalMS must be .*, got "500"/],
    [{ maxPeers: 1.5 }, /maxPeers must be an integer.*, got 1\.5/],
    [{ phi: NaN }, /phi\.threshold must be .*, got NaN/],
    [{ phi: 'high' }, /phi must be an object.*, got "high"/],
    [{ compress: 'gzip' }, /compress must be true or false.*, got "gzip"/],
    [{ udp: 1 }, /udp must be true or false.*, got 1/],
    [{ cluster: '' }, /cluster must be a string of 1 to 255.*, got ""/],
    [{ preset: 'moon' }, /preset must be local, lan, wan.*, got "moon"/],
    [{ address: '0.0.0.0' }, /address must be an address that other peers can reach.*, got "0\.0\.0\.0"/],
    [{ addressMap: { a: 1 } }, /addressMap must be .*, got an object/],
    [{ clock: {} }, /clock must be an object with the methods now, wall, after, soon.*, got an object/],
    [{ random: Math.random }, /random must be .*, got a function/],
    [{ transport: {} }, /transport/],
    [Promise.resolve({}), /options must be an object, got an instance of Promise/],
    [{ addressMap: new Map([['a', 'b']]) }, /addressMap must be .*, got an instance of Map/],
    [{ forgetAfterMS: Date.now() + 60_000 }, /forgetAfterMS must be .*, which looks like a timestamp/],
    [[], /options must be .*, got an array/],
  ]
  for (const [options, message] of wrong) {
    t.throws(() => checkOptions(options as TelepathineOptions), { code: 'ERR_OPTION', message })
  }
  t.throws(() => checkOptions({ address: '1.2.3.4.5' }), { code: 'ERR_ADDRESS' })
  t.throws(() => checkOptions({ addressMap: { 'a b': 'c' } }), { code: 'ERR_ADDRESS' })
  t.throws(() => checkOptions({ metadata: () => 1 }), { code: 'ERR_VALUE' })
  t.throws(() => checkOptions({ metadata: 'x'.repeat(2_000) }), { code: 'ERR_TOO_LARGE' })
})

t.test('a network key reduces the maximum datagram size by the encryption overhead', async (t) => {
  const { security, gossip } = checkOptions({ network: ['sixteen letters!', 'the one before it'] })
  t.type(security, Keyring)
  t.equal(gossip.maxDatagramBytes, defaultConfig.maxDatagramBytes - encryptionOverheadBytes)
  t.equal(gossip.udp, true)
})

t.test('the tls option disables UDP', async (t) => {
  const { security, gossip } = checkOptions({ tls: certificatesOf('one') })
  t.type(security, Certificates)
  t.match(gossip, { udp: false, identified: true })
  t.type(checkOptions({ tls: certificatesOf('one'), address: '::1' }).security, Certificates)
})

t.test('errors about network keys and certificates do not leak secrets', async (t) => {
  const one = certificatesOf('one')
  const wrong: [unknown, RegExp][] = [
    [{ network: 'Tr0ub4dor&3' }, /network must be a string of 16 characters or more.*, got a key of 11 characters/],
    [{ network: '${TELEPATHINE_KEY}' }, /^option network contains a placeholder/],
    [{ network: ['Tr0ub4dor&3 is long enough', '"$(NETWORK_KEY_NEXT)"'] }, /^option network contains a placeholder/],
    [{ http: { token: '$HTTP_TOKEN' } }, /^option http\.token contains a placeholder/],
    [{ http: { token: String(undefined) } }, /^option http\.token contains a placeholder/],
    [{ network: '[object Promise]' }, /^option network contains a placeholder/],
    [{ http: { token: 12_345_678 } }, /^option http\.token must be a string, got a number$/],
    [{ network: [] }, /network must be .*, got a list of 0/],
    [{ network: Array.from({ length: 9 }, (_, i) => `Tr0ub4dor&3 number ${i}`) }, /a list of 9/],
    [{ network: ['Tr0ub4dor&3 is long enough', 7] }, /network must be .*, got a number/],
    [{ network: {} }, /network must be .*, got an object$/],
    [{ tls: true }, /tls must be .*, got a boolean$/],
    [{ network: 'Tr0ub4dor&3 is long enough', tls: one }, /network or tls, got both/],
    [{ network: 'Tr0ub4dor&3 is long enough', transport: someTransport }, /not to a custom transport/],
    [{ tls: one.key }, /tls must be an object with cert, key, ca.*, got a string/],
    [{ tls: {} }, /tls\.cert must be PEM text/],
    [{ tls: { ...one, ca: 3 } }, /tls\.ca must be PEM text/],
    [{ tls: { ...one, pfx: 'x' } }, /unknown option tls\.pfx/],
    [{ tls: { ...one, cert: 'Tr0ub4dor&3' } }, /option tls\.cert .* not its path/],
    [{ tls: { ...one, ca: 'Tr0ub4dor&3' } }, /option tls\.ca .* not its path/],
    [{ tls: { ...one, ca: one.cert } }, /option tls: ca is not a certificate authority's certificate/],
    [{ tls: { ...one, key: certificatesOf('two').key } }, /option tls: .*mismatch/],
    [{ tls: certificatesOf('two') }, /tls: cert is valid for IP Address:127\.0\.0\.2, DNS:two\.example, not for 127/],
  ]
  for (const [options, message] of wrong) {
    const error = t.throws(() => checkOptions(options as TelepathineOptions), { code: 'ERR_OPTION', message }) as Error
    t.notMatch(error.message, /Tr0ub4dor|PRIVATE/)
  }
  t.notMatch(inspect(checkOptions({ network: 'Tr0ub4dor&3 is long enough' }), { depth: 9 }), /Tr0ub/)
  t.notMatch(inspect(checkOptions({ tls: one }), { depth: 9, showHidden: true }), /PRIVATE/)
})

t.test('bind defaults to all interfaces, with a warning, if the OS cannot list its network interfaces', async (t) => {
  withoutInterfaces(t)
  const address = '203.0.113.9'
  const warnings = await captureWarnings(() => t.equal(checkOptions({ address, network }).bind, '0.0.0.0'))
  t.match(warnings, [/cannot list .* listens on all of them: set bind, for example to 203\.0\.113\.9/])
  const unaffected = [
    {},
    { address: 'peer.example', network },
    { address, bind: address, network },
    { address, transport: someTransport },
  ]
  t.strictSame(await captureWarnings(() => unaffected.map((options) => checkOptions(options as never))), [])
})

t.test('bind defaults to the address option if that is a local address, and to all interfaces otherwise', async (t) => {
  t.equal(checkOptions({ address: '::1' }).bind, '::1')
  t.equal(checkOptions({ address: 'LOCALHOST' }).bind, 'localhost')
  t.equal(checkOptions({ address: '203.0.113.9', network }).bind, '0.0.0.0')
  t.equal(checkOptions({ address: '2001:db8::9', network }).bind, '::')
  t.equal(checkOptions({ address: 'peer.example', network }).bind, '::', 'a name may stand for IPv4 and IPv6')
  t.equal(checkOptions({ address: '203.0.113.9', bind: '127.0.0.1' }).bind, '127.0.0.1')
})

t.test('HTTP is off by default, and its options are validated', async (t) => {
  t.equal(checkOptions({}).http, undefined)
  t.equal(checkOptions({ http: false }).http, undefined)
  const reachable = checkOptions({ address: '10.0.0.1', network, http: true })
  t.match(reachable.http, { maxBodyBytes: 1 << 20, hosts: ['10.0.0.1'] })
  t.strictSame(checkOptions({ http: { hosts: ['Peer.Example'] } }).http?.hosts, ['127.0.0.1', 'peer.example'])
  t.equal(checkOptions({ http: { token: 'from-a-file\r\n' } }).http?.token, 'from-a-file')
  const wrong: [unknown, RegExp][] = [
    [{ token: 'short' }, /http\.token must have 8 characters or more.*, got 5/],
    [{ token: 'with a space in it' }, /http\.token must have only ASCII .*, got whitespace at position 5$/],
    [{ token: 'two\nlines of text' }, /got whitespace at position 4$/],
    [{ token: 'pässword123' }, /got a non-ASCII or control character at position 2$/],
    [{ maxBodyBytes: 1 }, /http\.maxBodyBytes must be .*, got 1/],
    [{ path: 'cluster' }, /http\.path must be a path .*, got "cluster"/],
    [{ path: '/a/../b' }, /http\.path/],
    [{ tokn: 'x' }, /unknown option http\.tokn: the nearest known is http\.token/],
    ['yes', /option http must be /],
  ]
  for (const [http, message] of wrong) {
    t.throws(() => checkOptions({ http } as TelepathineOptions), { code: 'ERR_OPTION', message })
  }
  t.throws(() => checkOptions({ http: { hosts: ['a b'] } }), { code: 'ERR_ADDRESS' })
  const own = checkOptions({ http: { path: '/my/cluster/' } })
  t.match(own.http, { path: '/my/cluster', hasOpenMetrics: true, trustedRequests: 'direct' })
  const server = createServer()
  const shared = checkOptions({ server, http: { path: '/cluster' } })
  t.match(shared.http, { path: '/cluster', hasOpenReads: false, hasOpenMetrics: false, trustedRequests: 'none' })
  t.throws(() => checkOptions({ server, http: true }), { code: 'ERR_OPTION', message: /http\.path is required/ })
})

t.test('the server option is rejected if it is invalid, insecure or incompatible with other options', async (t) => {
  const [plain, secure] = [createServer(), createSecure()]
  t.equal(checkOptions({ server: plain }).server, plain)
  t.equal(checkOptions({ server: secure, network, bind: '0.0.0.0' }).server, secure)
  t.equal(checkOptions({ server: plain, tls: certificatesOf('one'), bind: '0.0.0.0' }).server, plain)
  const wrong: [object, RegExp][] = [
    [{ server: {} }, /option server must be an http\.Server, https\.Server or HTTP\/2 server with TLS, got an object/],
    [{ server: createTCP() }, /option server must be an http\.Server/],
    [
      { server: plain, bind: '0.0.0.0' },
      /requires network or tls .*, got bind 0\.0\.0\.0: .*keygen`, and give every peer that key/,
    ],
    [{ server: plain, address: '203.0.113.9' }, /any client could join the cluster/],
    [{ server: secure, tls: certificatesOf('one') }, /with tls.*; use network/],
    [{ server: plain, transport: someTransport }, /not to a custom transport/],
  ]
  for (const [options, message] of wrong) t.throws(() => checkOptions(options), { code: 'ERR_OPTION', message })
  await once(plain.listen(0, '127.0.0.1'), 'listening')
  t.throws(() => checkOptions({ server: plain }), { code: 'ERR_OPTION', message: /remove its listen\(\) call/ })
  plain.close()
})
