import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t from 'tap'
import { checkConfig, defaultConfig, readConfig } from '../../lib/netcluster/config.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { socketFolder } from './fixtures/channels.js'

t.test('missing settings get the defaults of the original netcluster package', async (t) => {
  const network = 'a key for all servers'
  const { channels, ...rest } = checkConfig({ channels: { control: {} }, network })
  t.strictSame(rest, {
    connecttonet: true,
    addr: '224.0.0.0',
    port: 4454,
    seeds: [],
    listen: undefined,
    cluster: 'netcluster',
    network,
    insecure: false,
    dumpnet: true,
    startcontrol: true,
    socketdir: undefined,
  })
  const rules = { propagatetochannels: false, propagatetonet: false, dumptoconsole: false }
  t.strictSame([...channels], [['control', rules]])
})

t.test('the default configuration is valid', async (t) => {
  t.strictSame([...checkConfig(defaultConfig).channels.keys()], ['control', 'A', 'B'])
})

const wrong: [config: unknown, message: RegExp][] = [
  [undefined, /^configuration must be an object .*, got undefined/],
  [[], /^configuration must be an object .*, got an array/],
  [{}, /channels must be an object .*, got undefined/],
  [{ channels: { A: {} } }, /channels must be an object that includes control, got "A"/],
  [{ channels: { control: {}, ['x'.repeat(65)]: {} } }, /each key of channels must be a channel name .*, got "x+/],
  [{ channels: { control: {}, A: 7 } }, /channels\.A must be an object, got 7/],
  [{ channels: { control: {}, A: { propagate: 1 } } }, /unknown option channels\.A\.propagate: .*\.propagatetonet/],
  [{ channels: { control: {}, A: { propagatetochannels: true } } }, /channels\.A\.propagateto\w+ must be .*, got true/],
  [{ channels: { control: {}, A: { propagatetochannels: '(' } } }, / must be false or a regular .*, got "\("/],
  [{ channels: { control: {}, A: { propagatetonet: 'yes' } } }, /propagatetonet must be true or false, got "yes"/],
  [{ channels: { control: { propagatetonet: true } } }, /control\.propagatetonet must be false: .*, got true/],
  [{ channels: { control: {} }, addr: '10.0.0.1' }, /addr must be an IPv4 multicast address, .*, got "10\.0\.0\.1"/],
  [{ channels: { control: {} }, port: ':4454' }, /port must be an integer from 1 to 65535, got ":4454"/],
  [{ channels: { control: {} }, dumpnet: 1 }, /dumpnet must be true or false, got 1/],
  [{ channels: { control: {} }, seeds: '10.0.0.1:1' }, /seeds must be a list of at most 1000 .*, got "10\.0\.0\.1:1"/],
  [{ channels: { control: {} }, seeds: ['a:1', 'nowhere'] }, /seeds must be .* host:port addresses, got "nowhere"/],
  [{ channels: { control: {} }, addr: ['224.0.0.1'] }, /addr must be .*, got an array/],
  [Promise.resolve(defaultConfig), /^configuration must be an object .*, got an instance of Promise/],
  [{ channels: { control: {} }, listen: '0.0.0.0:0' }, /listen must be .* can reach, got "0\.0\.0\.0:0"/],
  [
    { channels: { control: {} }, network: [] },
    /configuration: option network must be a string of 16.*, got a list of 0/,
  ],
  [{ channels: { control: {} }, network: ['${NETCLUSTER_NETWORK_KEY}'] }, /network contains a placeholder/],
  [{ channels: { control: {} }, listen: '10.0.0.1' }, /listen must be a host:port address .*, got "10\.0\.0\.1"/],
  [{ channels: { control: {} }, conecttonet: true }, /conecttonet: the nearest known is connecttonet/],
  [JSON.parse('{"channels":{"control":{}},"__proto__":1}'), /unknown option __proto__/],
]

for (const [config, message] of wrong) {
  t.test(`the error names the setting, rule and value for ${JSON.stringify(config)?.slice(0, 80)}`, async (t) => {
    t.throws(() => checkConfig(config), { code: 'ERR_OPTION', message })
  })
}

t.test("the error for an invalid network key doesn't reveal the key", async (t) => {
  for (const network of [['secret', 7], 'secret', ['secret of 17 chars', 'secret']]) {
    const message = /^configuration: option network (?!.*secret)must be a string of 16 characters or more.*, got /
    t.throws(() => checkConfig({ channels: { control: {} }, network }), { code: 'ERR_OPTION', message })
  }
})

t.test('accepts comments and trailing commas in a config file', async (t) => {
  const path = join(await socketFolder(t), 'config.json')
  await writeFile(
    path,
    `{
    // UDP Multicast addr
    "addr": "224.0.0.1", /* and so on */
    "channels": { "control": {}, },
  }`,
  )
  t.strictSame(await readConfig(path), { addr: '224.0.0.1', channels: { control: {} } })
})

t.test('accepts the port as a numeric string', async (t) => {
  t.equal(checkConfig({ channels: { control: {} }, port: '4455' }).port, 4_455)
})

t.test('reports the line and column of a syntax error', async (t) => {
  const path = join(await socketFolder(t), 'config.json')
  await writeFile(path, '{\n  "addr": nothing\n}')
  await t.rejects(readConfig(path), { code: 'ERR_OPTION', message: /config\.json: .*2:\d+/ })
  await t.rejects(readConfig(`${path}.gone`), { code: 'ENOENT' })
})

t.test('null selects the default', async (t) => {
  const config = { channels: { control: { propagatetochannels: null } }, seeds: null, network: null, port: null }
  t.strictSame(checkConfig(config), checkConfig({ channels: { control: {} } }))
})

t.test('accepts network settings without a warning while connecttonet is false', async (t) => {
  const network = { addr: '224.0.0.0', port: 4454, seeds: ['127.0.0.1:1'], cluster: 'a', network: 'k'.repeat(16) }
  t.strictSame(await captureWarnings(() => checkConfig({ ...defaultConfig, ...network })), [])
})
