import t from 'tap'
import { findSettingWarnings } from '../../../lib/cli/settings/warnings.js'

const key = 'SECRET-0123456789'

function warnings(name: string, value: unknown): string[] {
  const isList = ['network', 'appEnv', 'tag', 'seed'].includes(name)
  const shape = name === 'metadata' ? 'json' : isList ? 'list' : 'single'
  return findSettingWarnings({ name, label: name, value, shape, isPath: name === 'data' || name === 'queue' })
}

t.test('each misconfiguration causes one warning that names the setting but not its value', async (t) => {
  const cases: [name: string, warning: string, ...values: unknown[]][] = [
    ['network', 'is an empty list', []],
    ['token', 'is an empty list', []],
    ['data', 'has an empty value', '', ' '],
    ['token', 'takes a single value', [key, key]],
    ['network', 'contains a placeholder', '${KEY}', '$KEY', '%KEY%', '$(KEY)', '{{ .key }}', [key, 'a${b:-SECRET}']],
    ['queue', 'contains a placeholder', 'postgres://me:SECRET@$HOST/db'],
    ['data', 'contains a placeholder', '$HOME/state', '%APPDATA%\\state'],
    ['appEnv', 'is not split', 'A,B', 'A B', ['A, B', 'C,D']],
    ['tag', 'is not split', 'a,b'],
    ['network', 'is not split', `${key},${key}`, JSON.stringify([key, key])],
    ['appEnv', 'takes variable names', `A=${key}`],
    ['data', 'starts with ~', '~', '~/state', '~me/state', '~\\state'],
    ['queue', 'starts with ~', 'file:~/queue'],
  ]
  for (const [name, warning, ...values] of cases) {
    for (const value of values) {
      const found = warnings(name, value)
      t.equal(found.length, 1, JSON.stringify(value))
      t.match(found[0], `${name} ${warning}`)
      t.notMatch(found[0], 'SECRET')
    }
  }
})

t.test('a placeholder in nested JSON is reported with its path', async (t) => {
  t.match(warnings('metadata', { site: { zone: '${ZONE}' } }), [/^metadata\.site\.zone contains a placeholder/])
})

t.test('valid settings get no warning', async (t) => {
  const valid = {
    network: [[key, key], 'k8$Qz,w{3}$AB/x%9f!Lm', '$Xk29fLq0Zr7TbW1', '~/0123456789abcdef'],
    token: ['pa$$WORD123', '$2b$10$N9qo8uLOickgx2ZMRZoMye'],
    seed: [[], '', ':1,:2'],
    appEnv: [[], ['A', 'B']],
    data: ['./~/state', 'C:\\PROGRA~1\\a,b', '\\\\host\\C$\\state'],
    queue: ['postgres://me:pa$SWORD%C3%A4@host/db?a=b', 'nats://a:1,b:2'],
    metadata: [[], [1, 2], { note: '', price: '$5', tags: 'a,b', none: null }],
  }
  for (const [name, values] of Object.entries(valid)) {
    for (const value of values) t.strictSame(warnings(name, value), [], JSON.stringify(value))
  }
})
