import { once } from 'node:events'
import t from 'tap'
import { checkOptions } from '../../../lib/peer/option-checks.js'
import type { TelepathineOptions } from '../../../lib/peer/options.js'
import { Telepathine } from '../../../lib/index.js'
import { warnIfClusterIsOpen } from '../../../lib/peer/health/open-cluster.js'
import { getPeerPort } from '../../../lib/peer/port.js'

t.test('a peer warns once if other machines can reach it and it has no cluster name or network key', async (t) => {
  const warnings: Error[] = []
  const keep = (warning: Error): void => void warnings.push(warning)
  process.on('warning', keep)
  t.teardown(() => process.off('warning', keep))
  const harmless: TelepathineOptions[] = [
    {},
    { address: 'localhost' },
    { bind: '0.0.0.0', insecure: true, cluster: 'mine' },
    { bind: '::', network: 'a key of its own' },
  ]
  const { reporter } = getPeerPort(new Telepathine(0))
  for (const options of harmless) warnIfClusterIsOpen(checkOptions(options), reporter)
  const warned = once(process, 'warning')
  const peer = await new Telepathine(0, [], { bind: '0.0.0.0', insecure: true }).start().ready()
  t.teardown(() => peer.stop())
  await warned
  warnIfClusterIsOpen(checkOptions({ bind: '0.0.0.0', insecure: true }), reporter)
  await new Promise((resolve) => setImmediate(resolve))
  t.match(warnings, [{ code: 'ERR_OPTION', message: /^cluster should be set to a unique name .* "telepathine"/ }])
  t.equal(warnings.length, 1)
})
