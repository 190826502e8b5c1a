a: ENC[AES256_GCM,data:aw==,iv:5Yv+wgbrXJiExb7sOtZ0cXPoWyUvloFgKGfWTiMYbDE=,tag:k2nLCEGg0wzehRt6IhHQSw==,type:int]
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBhbktrR0dTSmpLWUxzMFdT
            TUVtWGhFaHVFUEZBL1pGZDcxcmhPaGlma3o4Ckk1Q2FBbVV2MHpRdHhualZrS3FS
            NitRd011QlhWVUgrVkRCRXFIQVdjRzQKLS0tIHhmOGJVU0gybXJJQnIvVUJyY1Zm
            OW1NN2E1ZmQ3Q2VPZ3F3VkV2SXdCTE0KE7mPlGWRCfg2FjuBwYkpmse/em8Z/tYY
            YBXG0NQsLo+5ag75tzI1TRGhTzlOnHeF8TLjifdIebkk0rAISyutmA==
            -----END AGE ENCRYPTED FILE-----
          recipient: age16p43cpytmg2r749hf3uspkxvass5nfrnzx4c5hsahvt7pqa4vf6shv4h7w
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSArbEJ5NU1WWkc0SHlhdzJh
            Q0lPT3o1SWRIRzBORnFxY2dWL3JIZVJ4NHlVCjNCWEpBVlZLblJOZm1oZXYwd0x2
            bVVJNVBCYTdmdTAra0hldldlMk5Na3cKLS0tIFBkZ2ZkU2djZGVCNVBwMVdpZHI1
            WmcvTjBxRG1tY0s0cWZCZk9sMDljSGMKrXm8MlvwIT/bWq87+iKIPP11d7OXnPqt
            bsfkgM76+8WL0XVsEHclpcR/MBIfIRjCucYL7d0q2WiJTi4k4Vr56Q==
            -----END AGE ENCRYPTED FILE-----
          recipient: age1tzm9cxyrc6mpp760uunnka6du5zxrmyxcz5r3zfe8ulw8xjd0qtsqvswnq
    lastmodified: "2027-01-10T02:12:02Z"
    mac: ENC[AES256_GCM,data:jG8BOjiyhNVMWnG3fZHQXHJ39oJRmZK3XgfrfOPl/wIYk75IBaYbGiKGMIgaw2bELCDUmT2bCGIlPp2CHZUmuRacfeL3MzTRVkO1Q7Xq3Rp8IYOPbAhifN5R2tBRwgI7pE84uV+Docrrwf0XhM+P3lvHK4QUWtEf8J1yYS4O0ME=,iv:fyVHAdN4iF1RJViCSa+thHMJ8jbvaP2J1yrABHAXOYw=,tag:OEHlmc5yUWDF/p89S/7Szw==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1
