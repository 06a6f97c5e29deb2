import t from 'tap'
import { Telepathine } from '../../lib/telepathine.js'
import { certificatesOf } from '../fixtures/tls.js'
import { pretendRuntime } from '../fixtures/runtime.js'

for (const [runtime, name] of [
  ['bun', 'Bun'],
  ['deno', 'Deno'],
] as const) {
  t.test(`on ${name}, the network option throws an error that suggests the tls option`, async (t) => {
    pretendRuntime(t, runtime)
    const message = new RegExp(`^option network requires Node.js, because ${name} .*: use the tls option$`)
    t.throws(() => new Telepathine(0, [], { network: 'the key of this network' }), { code: 'ERR_OPTION', message })
    t.doesNotThrow(() => new Telepathine(0, [], { tls: certificatesOf('one') }))
  })
}
