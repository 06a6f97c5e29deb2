import t from 'tap'
import { getPeerPort } from '../../lib/peer/port.js'
import { Telepathine } from '../../lib/telepathine.js'

t.test('a peer created by another copy of the package is rejected with an error that explains the fix', async (t) => {
  const copy = '../../lib/peer/port.js?copy'
  const other = (await import(copy)) as { getPeerPort: typeof getPeerPort }
  const peer = new Telepathine(0)
  t.ok(getPeerPort(peer))
  t.throws(() => other.getPeerPort(peer), { code: 'ERR_OPTION', message: /another copy.*serverExternalPackages/ })
  t.throws(() => getPeerPort({}), { code: 'ERR_OPTION', message: /^peer must be a Telepathine, got / })
})
