import t from 'tap'
import { resolveProgramURL } from '../../lib/common/packaged.js'

t.test("resolveProgramURL() finds the package's helper scripts, and explains the fix if a bundler omits one", (t) => {
  const sources = new URL('../../lib/', import.meta.url)
  t.equal(resolveProgramURL('queue/thread/main.js').href, new URL('queue/thread/main.ts', sources).href)
  t.equal(resolveProgramURL('apps/shim.cjs').href, new URL('apps/shim.cjs', sources).href)
  const message = /^queue\/thread\/main\.js is missing.*--external:telepathine/
  t.throws(() => resolveProgramURL('queue/thread/main.js', 'file:///app/bundle.js'), { code: 'ERR_OPTION', message })
  t.end()
})
