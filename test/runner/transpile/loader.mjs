// A replacement for tsx in `node --import`.
import { register } from './register.mjs'

register()
// `run.ts --compress` sets this variable. Unlike NODE_OPTIONS, which tests clear, it reaches child processes.
if (process.env.TELEPATHINE_TEST_SAVINGS) await import('../force-compression.ts')
