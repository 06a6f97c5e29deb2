import t from 'tap'
import { checkSettingValue } from '../../../lib/cli/settings/checks.js'

const key = 'SECRET-0123456789'

function check(name: string, value: unknown): void {
  const isList = ['network', 'appEnv', 'tag', 'seed'].includes(name)
  const shape = name === 'metadata' ? 'json' : isList ? 'list' : 'single'
  checkSettingValue({ name, label: name, value, shape, isDirectory: name === 'data' })
}

t.test('each mistake causes an error that names the setting, but no secret', async (t) => {
  const cases: [name: string, cause: string, ...values: unknown[]][] = [
    ['network', 'is an empty list', []],
    ['token', 'must be a single value', [], [key, key]],
    ['data', 'is empty', '', ' ', '""'],
    ['network', 'contains a placeholder', '${KEY}', '$KEY', '%KEY%', '$(KEY)', '{{ .key }}', [key, 'a${key:-SECRET}']],
    ['token', 'contains a placeholder', '$K8S_TOKEN', '"${TOKEN}"\r', '$env:TOKEN', '<your-token>'],
    ['queue', 'contains a placeholder', 'postgres://me:SECRET@$HOST/db'],
    ['data', 'must be a path without an unexpanded placeholder', '$HOME/state', '%APPDATA%\\state', '/data/${POD}'],
    ['seed', 'contains a placeholder', '${SEEDS}'],
    ['appEnv', 'is not split', 'A,B', ['A', 'C, D']],
    ['tag', 'is not split', 'a,b'],
    ['network', 'is not split', `${key},${key}`, JSON.stringify([key, key])],
    ['data', 'must be a path without', '~/state', '"/state"', 'state\r'],
    ['queue', 'must be a path without', 'file:~/queue', 'file:"/queue"'],
  ]
  for (const [name, cause, ...values] of cases) {
    const message = new RegExp(`^(?!.*SECRET)${name} ${cause}`)
    for (const value of values) t.throws(() => check(name, value), { code: 'ERR_OPTION', message }, String(value))
  }
})

t.test('a placeholder in nested JSON is reported with its path', async (t) => {
  t.throws(() => check('metadata', { site: { zone: '${ZONE}' } }), /^metadata\.site\.zone contains a placeholder/)
})

t.test('valid settings are accepted', async (t) => {
  const valid = {
    network: [[key, key], 'k8$Qz,w{3}$AB/x%9f!Lm', '$Xk29fLq0Zr7TbW1', '~/0123456789abcdef', `"${key}"\r`],
    token: [
      'pa$$WORD123',
      '$2b$10$N9qo8uLOickgx2ZMRZoMye',
      'x7${Qa!9}Lm2#pR4',
      '2rqqt6g1_t$c$(w0)*f3',
      'r$(kj9qzco)_2o{{a}}',
    ],
    seed: [[], '', ':1,:2'],
    appEnv: [[], ['A', 'my.name']],
    data: ['./~/state/', './$HOME/state/', 'C:\\PROGRA~1\\a,b', '\\\\host\\C$\\state'],
    queue: ['postgres://me:pa$SWORD%C3%A4@host/db?a=b', 'nats://a:1,b:2', 'file:///queue', 'file:./"queue"/'],
    metadata: [[], [1, 2], { note: '', price: '$USD', template: '${name}', tags: 'a,b', none: null }],
  }
  for (const [name, values] of Object.entries(valid)) {
    for (const value of values) t.doesNotThrow(() => check(name, value), JSON.stringify(value))
  }
})

t.test('a setting of several megabytes is checked without overflowing the stack', async (t) => {
  t.throws(() => check('network', `${key},${'a'.repeat(12e6)}`), { message: /is not split at commas/ })
  t.doesNotThrow(() => check('token', `$A${'_A'.repeat(6e6)}!`))
})
