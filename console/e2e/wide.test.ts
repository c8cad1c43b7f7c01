// Every screen on a desktop, in the dark theme.

import { testEveryScreen } from "./screens";

testEveryScreen({ viewport: { width: 1440, height: 900 }, colorScheme: "dark" });
