import t from 'tap'
import { resolveProgramURL } from '../../lib/common/packaged.js'

t.test('a program of the package is found, and its absence from a bundle is explained', (t) => {
  const sources = new URL('../../lib/', import.meta.url)
  t.equal(resolveProgramURL('queue/thread/main.js').href, new URL('queue/thread/main.ts', sources).href)
  t.equal(resolveProgramURL('apps/shim.cjs').href, new URL('apps/shim.cjs', sources).href)
  const message = /^queue\/thread\/main\.js is missing.*--external:telepathine/
  t.throws(() => resolveProgramURL('queue/thread/main.js', 'file:///app/bundle.js'), { code: 'ERR_OPTION', message })
  t.end()
})
